# shellcheck shell=bash

## Check the formatting of the Rust code
check-format() {
    cargo fmt --all --check
}

## Check the links in the Markdown files
check-links() {
    python3 tests/repository/handbook --links
}

## Check that each commit that raises a benchmark budget names the function that grew
check-budgets() {
    git cat-file -e "$LATEST_RELEASE" || skip "raised budgets: this clone lacks the latest release's commit"
    tests/harness/tiers/request_budgets.py "$LATEST_RELEASE"
}

## Lint the GitHub workflows
check-workflows() {
    tests/harness/scripts/tool.sh actionlint || skip "GitHub workflows: actionlint is not installed"
    actionlint .github/workflows/*.yml
}

## Lint the shell scripts
check-scripts() {
    deploy/check-scripts.sh
}

## Lint the protos, and check that they are compatible with each release
check-protos() {
    tests/repository/protos/check.sh "$TARGET/protos"
}

## Check the dependencies' licences, bans and sources
check-dependencies() {
    tests/harness/scripts/tool.sh cargo-deny ||
        skip "licences, bans and sources: cargo-deny is missing (cargo install --locked cargo-deny)"
    cargo deny check licenses bans sources
}

## Check the dependencies' security advisories, licences, bans and sources (needs the network)
check-advisories() {
    tests/harness/scripts/tool.sh cargo-deny || fail "cargo-deny is missing: cargo install --locked cargo-deny"
    cargo deny check
}

## Lint and type-check the Go, Python and TypeScript packages
check-packages() {
    for language in go python typescript; do
        $language/check.sh "$TARGET/clients/$language" --lint
    done
}

## Lint and type-check the tests that are not written in Rust
check-suites() {
    tests/harness/scripts/lint.sh
}

## Lint the Rust code
check-clippy() {
    need rocksdb
    cargo clippy --workspace --all-targets -- -D warnings
}

## Compile the Rust samples of the last release, outside the workspace
check-sdk-samples() {
    mkdir -p "$TARGET/sdk-samples"
    cp Cargo.lock "$TARGET/sdk-samples/"
    cargo check --offline --quiet --manifest-path tests/releases/rust-sdk/Cargo.toml \
        --config "resolver.lockfile-path='$TARGET/sdk-samples/Cargo.lock'"
}

## Build the API documentation, and fail on a warning
check-docs() {
    need rocksdb
    RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps
}
