# shellcheck shell=bash

## Check the order in which revocations are published, under every thread interleaving
suite-loom() {
    RUSTC_WORKSPACE_WRAPPER=$PWD/crates/base/revocation/tests/loom-rustc.sh \
        cargo test --config .cargo/optimized.toml -p chancery-revocation -p chancery-features --test revocation publication_loom
}

## Run mutation tests on the code that validates tokens and commands: ARGS='-p chancery-revocation'
suite-mutants() {
    need rocksdb
    cargo mutants --version >/dev/null 2>&1 || fail "cargo-mutants is missing: cargo install --locked cargo-mutants"
    cargo mutants --output "$TARGET" "$@"
}
