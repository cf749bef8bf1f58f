#!/bin/sh
# Builds released commits from the Git history: build.sh DIRECTORY COMMIT…
# Each binary is written to DIRECTORY/COMMIT/chancery, unless that file exists.
#
# They are built like the binary under test, with the current checkout's profile, optimization and RocksDB
# library. They reuse the current build's third-party crates.
set -eu
mkdir -p "$1"
released=$(cd "$1" && pwd)
shift
cd "$(dirname "$0")/../.."
target=${CARGO_TARGET_DIR:-target}
optimized=$PWD/.cargo/optimized.toml

build() {
    commit=$1
    printf 'released: building %s, once\n' "$commit"
    deploy/rocksdb.sh
    source=$released/$commit/source
    own=$released/$commit/target
    rm -rf "$source" "$own"
    mkdir -p "$source/.cargo" "$own/debug"
    git archive "$commit" | tar -x -C "$source"
    [ ! -e .cargo/config.toml ] || cp .cargo/config.toml "$source/.cargo/"
    {
        sed '/^# One profile for the demo/,$d; /^\[profile/,$d' "$source/Cargo.toml"
        awk '/^\[/ { dev = /^\[profile\.dev/ } dev' Cargo.toml
    } >"$source/Cargo.toml.new"
    mv "$source/Cargo.toml.new" "$source/Cargo.toml"
    # Cargo cannot tell the workspace crates of two checkouts apart, so these are not shared.
    for part in deps build .fingerprint; do
        [ ! -d "$target/debug/$part" ] || cp -al "$target/debug/$part" "$own/debug/"
    done
    find "$own/debug" -maxdepth 2 \( -name '*chancery*' -o -name '*demo*' \) -exec rm -rf {} +
    (cd "$source" && CARGO_TARGET_DIR=$own CARGO_INCREMENTAL=0 \
        cargo build --config "$optimized" --quiet --locked --workspace --bin chancery)
    mv "$own/debug/chancery" "$released/$commit/chancery"
    rm -rf "$source" "$own"
}

for each; do
    if [ -x "$released/$each/chancery" ]; then
        continue
    elif git cat-file -e "$each^{commit}" 2>/dev/null; then
        build "$each"
    else
        tests/harness/scripts/skip.sh "upgrades from $each: the history does not reach that commit (git fetch --unshallow)"
    fi
done
