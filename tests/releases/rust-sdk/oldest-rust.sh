#!/bin/sh
# `make check NAME=sdk-rust`: compiles the SDK and the released samples with the SDK's `rust-version`.
# The compiler comes from conda-forge if micromamba is available, and from rustup otherwise.
set -eu
cd "$(dirname "$0")/../../.."
version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' crates/client/Cargo.toml)
# Otherwise most of the time goes into optimizing C dependencies.
export CARGO_PROFILE_DEV_OPT_LEVEL=0
set -- cargo check --locked -p chancery-compatibility --tests --target-dir "$CARGO_TARGET_DIR/rust-$version"

if command -v micromamba >/dev/null 2>&1; then
    prefix=$CHANCERY_TOOLS/rust-$version
    [ -x "$prefix/bin/cargo" ] || micromamba create --yes --quiet --prefix "$prefix" --channel conda-forge "rust=$version"
    PATH=$prefix/bin:$PATH exec "$@"
elif rustup toolchain install --profile minimal --no-self-update "$version"; then
    exec rustup run "$version" "$@"
fi
exec tests/harness/scripts/skip.sh "the SDK's oldest Rust: $version could not be installed"
