#!/bin/sh
# Runs a Cargo command with the settings in .cargo/optimized.toml: optimized.sh build ARGUMENT…
#
# The binaries go to optimized/debug in the target directory. Intermediate files stay in the target directory
# itself, so the third-party crates are shared with unoptimized builds.
set -eu
root=$(cd "$(dirname "$0")/../../.." && pwd)
target=$(realpath -m "${CARGO_TARGET_DIR:-$root/target}")
command=$1
shift
CARGO_BUILD_BUILD_DIR=$target exec "${CARGO:-cargo}" "$command" --config "$root/.cargo/optimized.toml" \
    --target-dir "$target/optimized" "$@"
