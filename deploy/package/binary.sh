#!/bin/sh
# Builds the release binary, and prints its path.
#
# It uses profile-guided optimization: a first build profiles a cluster under load, and a second build uses
# the profile. This needs llvm-profdata for rustc's LLVM version (`rustup component add llvm-tools`, or an
# llvm-tools package of the same version). With PGO=0 the binary is built once, and a node uses more CPU time.
#
# The oldest processors that it runs on are those of x86-64-v2: Intel's since 2009, AMD's since 2011.
set -eu
cd "$(dirname "$0")/../.."
target=$(mkdir -p "${CARGO_TARGET_DIR:-target}" && cd "${CARGO_TARGET_DIR:-target}" && pwd)

say() { printf 'package: %s\n' "$1" >&2; }

# Releases use AWS-LC's default entropy source, which .cargo/config.toml turns off.
export AWS_LC_SYS_NO_JITTER_ENTROPY=0
# shellcheck source=deploy/package/ifma.sh
. deploy/package/ifma.sh

machine=$(rustc -vV | sed -n 's/^host: //p')
llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
case $machine in
x86_64-*) processor="-C target-cpu=x86-64-v2 $IFMA_FLAG" ;;
*) processor= ;;
esac
flags=CARGO_TARGET_$(printf '%s' "$machine" | tr 'a-z-' 'A-Z_')_RUSTFLAGS

# By default LLVM optimizes for size outside the hottest 95 % of the profile, and inlines eagerly only in the
# hottest 99 %. Mints and checks alone fill both ranges, so widen them to include writes and OAuth.
for_speed='-C llvm-args=-pgso-cold-code-only-for-instr-pgo -C llvm-args=-profile-summary-cutoff-hot=999000'

binary=$target/package-build/$machine/release/chancery

# Builds the binary with the given extra rustc flags. It avoids --workspace, which would enable the features
# that tests use. It passes --target, so that the flags do not apply to build scripts and procedural macros.
#
# The instrumented and the optimized build must use the same Cargo profile. Cargo hashes its settings into
# every symbol name, and LLVM silently ignores the profile counts of names that it does not find.
build() {
    env "$flags=$processor $*" cargo build --locked -p chancery-cli \
        --target-dir "$target/package-build" --target "$machine" --release >&2
}

our_functions() { grep -oE '_ZN[0-9]+chancery_\w+h[0-9a-f]{16}E|_R\w+chancery_\w+' | sort -u; }

# Fails unless the PGO profile has counts for most of Chancery's functions in the binary.
check_counts() {
    nm "$binary" | grep -i ' t ' | our_functions >"$counts/built"
    "$merge" show --all-functions "$counts/merged" | our_functions >"$counts/counted"
    built=$(wc -l <"$counts/built")
    both=$(comm -12 "$counts/built" "$counts/counted" | wc -l)
    say "the training run has counts for $both of $built functions"
    [ $((2 * both)) -gt "$built" ] || {
        say "the PGO profile does not match the binary: both builds need the same settings, and must keep their symbols"
        exit 1
    }
}

find_llvm_profdata() {
    for found in "$(rustc --print sysroot)/lib/rustlib/$machine/bin/llvm-profdata" \
        "$(command -v "llvm-profdata-$llvm")" "$(command -v llvm-profdata)"; do
        if [ -x "$found" ] && "$found" --version 2>/dev/null | grep -q "LLVM version $llvm\."; then
            printf '%s\n' "$found"
            return 0
        fi
    done
    return 1
}

if [ "${PGO:-1}" = 0 ]; then
    deploy/rocksdb.sh --optimized
    build
else
    merge=$(find_llvm_profdata) || {
        say "profile-guided optimization needs llvm-profdata for LLVM $llvm, the version that rustc uses"
        say "install it with 'rustup component add llvm-tools', or build a slower binary with 'make package PGO=0'"
        exit 1
    }
    { curl --version && openssl pkeyutl -help 2>&1 | grep -e -rawin; } >/dev/null ||
        { say "the training run needs curl and OpenSSL 3: install them"; exit 1; }
    deploy/rocksdb.sh --optimized
    counts=$target/package-build/counts
    rm -rf "$counts"
    mkdir -p "$counts"
    build "-C profile-generate=$counts"
    deploy/package/training.sh "$binary" "$counts"
    "$merge" merge -o "$counts/merged" "$counts"/*.profraw
    build "-C profile-use=$counts/merged $for_speed"
    check_counts
fi
printf '%s\n' "$binary"
