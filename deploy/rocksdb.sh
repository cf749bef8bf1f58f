#!/bin/sh
# Compiles RocksDB once for each version, compiler and set of flags. A unity build parses the
# headers once for many source files, so it takes a fifth of the time of the crate's build script.
# The result is recorded in .cargo/config.toml, so that a plain `cargo build` links it too. If
# this script fails, the librocksdb-sys crate compiles RocksDB instead.
#
# The library is not optimized, which saves another 40 %. Packages and benchmarks pass --optimized.
# Once an optimized library exists, every build uses that.
set -eu
cd "$(dirname "$0")/.."

say() { printf 'rocksdb: %s\n' "$1" >&2; }
fall_back_to_cargo() {
    say "$1; Cargo will compile RocksDB instead, which takes 20 to 50 minutes"
    exit 0
}

CONFIG=.cargo/config.toml
MARK='# Written by deploy/rocksdb.sh.'
# Do nothing if the user has chosen a RocksDB library, or has their own Cargo configuration.
[ -z "${ROCKSDB_LIB_DIR:-}${ROCKSDB_COMPILE:-}" ] || exit 0
if [ -e "$CONFIG" ] && [ "$(head -n 1 "$CONFIG")" != "$MARK" ]; then
    say "$CONFIG was not written by this script, so it is left unchanged"
    exit 0
fi

version_of() { sed -n "/^name = \"$1\"\$/{n;s/^version = \"\(.*\)\"\$/\1/p;}" Cargo.lock; }
crate_of() {
    for folder in "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$1-$(version_of "$1")"; do
        [ -d "$folder" ] && printf '%s\n' "$folder" && return 0
    done
    return 1
}
if ! crate_of librocksdb-sys >/dev/null || ! crate_of lz4-sys >/dev/null; then
    cargo fetch --locked --quiet || cargo fetch --locked
fi
crate=$(crate_of librocksdb-sys) || fall_back_to_cargo "RocksDB's sources were not found in Cargo's registry directory"
lz4=$(crate_of lz4-sys) || fall_back_to_cargo "lz4's sources were not found in Cargo's registry directory"

# These compiler flags match those of librocksdb-sys's build script on Linux.
case "$(uname -s) $(uname -m)" in
# Without this, RocksDB computes checksums in software.
"Linux x86_64") processor=-msse4.2 ;;
"Linux aarch64") processor= ;;
*) fall_back_to_cargo "this script supports only Linux on x86-64 or aarch64" ;;
esac
compiler=${CXX:-c++}
flags="-fPIC -ffunction-sections -fdata-sections -std=c++20 -w -include cstdint $processor
 -DLZ4=1 -DNDEBUG=1 -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION -DOS_LINUX
 -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX -DROCKSDB_SCHED_GETCPU_PRESENT
 -DROCKSDB_AUXV_GETAUXVAL_PRESENT -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT
 ${CXXFLAGS:-}"

# The library is cached beside the target directory, so that `cargo clean` does not delete it.
target=${CARGO_TARGET_DIR:-target}
mkdir -p "$target"
cache=$(cd "$target" && pwd)-rocksdb
key=$(printf '%s\n' "$(basename "$crate")" "$(basename "$lz4")" "$($compiler --version)" "$flags" |
    sha256sum | cut -c1-16)
if [ "${1:-}" = --optimized ] || [ -e "$cache/$key/librocksdb.a" ]; then
    library=$cache/$key flags="-O2 $flags" minutes=7
else
    # crates/node/storage/build.rs looks for this suffix.
    library=$cache/$key-unoptimized flags="-O0 $flags" minutes=4
fi

compile() {
    # A compiler process takes up to 3.3 GiB for a quarter of the sources, and 1.5 GiB for a sixteenth.
    cores=$(nproc)
    memory=$(awk '/^MemAvailable:/ { print int($2 / 1048576) }' /proc/meminfo)
    parts=$((cores > 4 ? cores : 4)) jobs=$cores each=4
    if [ $((cores * each)) -gt "$memory" ] || [ "$parts" -gt 16 ]; then
        parts=16 each=2
    fi
    [ $((jobs * each)) -le "$memory" ] || jobs=$((memory / each > 0 ? memory / each : 1))

    grep '\.cc$' "$crate/rocksdb_lib_sources.txt" | grep -v 'util/build_version.cc' |
        sed "s|^ *\(.*\)|#include \"$crate/rocksdb/\1\"|" >sources
    split -n "l/$parts" -d --additional-suffix=.cc sources part.
    cp "$crate/build_version.cc" part.version.cc
    say "compiling RocksDB once, which takes about $minutes minutes of CPU time ($jobs jobs in parallel)"
    # shellcheck disable=SC2016
    find . -name 'part.*.cc' | sort | COMPILER=$compiler FLAGS="$flags" CRATE=$crate LZ4=$lz4 \
        BEGAN=$(date +%s) PARTS=$((parts + 1)) xargs -P "$jobs" -I '{}' sh -c '
            $COMPILER $FLAGS -I"$CRATE/rocksdb/include" -I"$CRATE/rocksdb" -I"$CRATE" \
                -I"$LZ4/liblz4/lib" -c "$1" -o "$1.o" || exit 255
            printf "rocksdb: %s of %s parts after %s s\n" "$(find . -name "*.o" | wc -l)" "$PARTS" \
                "$(($(date +%s) - BEGAN))" >&2' sh '{}' &&
        ar crs librocksdb.a part.*.o && rm -f part.* sources
}

if [ ! -e "$library/librocksdb.a" ]; then
    mkdir -p "$cache"
    # Wait for any other process that is compiling the same library.
    exec 9>"$library.lock"
    flock 9 2>/dev/null || true
fi
if [ ! -e "$library/librocksdb.a" ]; then
    making=$(mktemp -d "$cache/making.XXXXXX")
    trap 'rm -rf "$making"' EXIT
    trap 'exit 130' INT
    trap 'exit 143' TERM
    (cd "$making" && compile) || fall_back_to_cargo "the unity build failed"
    # Publish the library with an atomic rename. If a concurrent build finished first, keep its result.
    mv -T "$making" "$library" 2>/dev/null || [ -e "$library/librocksdb.a" ]
fi

wanted="$MARK
[env]
ROCKSDB_LIB_DIR = \"$library\"
ROCKSDB_STATIC = \"1\"
# AWS-LC then takes its seed from the kernel. Collecting CPU jitter is most of a short command's time.
AWS_LC_SYS_NO_JITTER_ENTROPY = \"1\""
if [ "$(cat "$CONFIG" 2>/dev/null)" != "$wanted" ]; then
    printf '%s\n' "$wanted" >"$CONFIG.new"
    mv "$CONFIG.new" "$CONFIG"
fi
