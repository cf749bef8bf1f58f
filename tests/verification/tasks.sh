# shellcheck shell=bash

## Check the order in which revocations are published, under every thread interleaving
suite-loom() {
    RUSTC_WORKSPACE_WRAPPER=$PWD/crates/base/revocation/tests/loom-rustc.sh \
        cargo test --config .cargo/optimized.toml -p chancery-revocation -p chancery-features --test revocation publication_loom
}

## Run the Ed25519 tests on the AVX-512 IFMA back end, which only release builds contain
suite-ifma() {
    grep -qsw avx512ifma /proc/cpuinfo || skip "suite-ifma: the processor has no AVX-512 IFMA"
    # shellcheck source=deploy/package/ifma.sh
    . deploy/package/ifma.sh
    # The flag recompiles every crate, so this build has its own directory, and optimizes little but the back end.
    RUSTFLAGS=$IFMA_FLAG cargo test --locked --target-dir "$TARGET/ifma" --config profile.dev.opt-level=0 \
        --config profile.dev.package.curve25519-dalek.opt-level=3 -p chancery-credential --test credential ed25519::
}

## Run mutation tests on the code that validates tokens and commands: ARGS='-p chancery-revocation'
suite-mutants() {
    need rocksdb
    cargo mutants --version >/dev/null 2>&1 || fail "cargo-mutants is missing: cargo install --locked cargo-mutants"
    cargo mutants --output "$TARGET" "$@"
}
