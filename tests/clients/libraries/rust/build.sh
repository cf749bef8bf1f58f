#!/bin/sh
# Builds the Rust programs from the sources in ROOT: build.sh ROOT INTO
set -eu
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$2/../..}"
# Build from inside the repository, so that its Cargo configuration applies even if ROOT is a copy elsewhere.
cd "$(dirname "$0")"
cargo build --quiet --manifest-path "$1/Cargo.toml" -p chancery-conformance -p chancery-client -p chancery-features \
    --bin conformance --example ledger
cp "$CARGO_TARGET_DIR/debug/conformance" "$2/rust"
cp "$CARGO_TARGET_DIR/debug/examples/ledger" "$2/rust-ledger"
