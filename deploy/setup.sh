#!/bin/sh
# Checks the build dependencies besides Rust: a C and C++ compiler, libclang with its
# headers, CA certificates for downloading crates, and curl for the demo. As root on Debian or Ubuntu it
# installs the missing packages; otherwise it prints the command to run.
set -eu

RUST_NEEDED=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' "$(dirname "$0")/../Cargo.toml")
fail() {
    printf 'setup: %s\n' "$1" >&2
    exit 1
}

if ! command -v cargo >/dev/null 2>&1 || ! command -v rustc >/dev/null 2>&1; then
    fail "Rust is missing. Install it (https://rustup.rs), at least $RUST_NEEDED, and try again:
  curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh"
fi
version=$(rustc --version | sed -n 's/^rustc \([0-9]*\.[0-9]*\).*/\1/p')
major=${version%%.*}
minor=${version#*.}
if [ "$major" -lt "${RUST_NEEDED%%.*}" ] ||
    { [ "$major" -eq "${RUST_NEEDED%%.*}" ] && [ "$minor" -lt "${RUST_NEEDED#*.}" ]; }; then
    fail "this is Rust $version, and $RUST_NEEDED is needed. Update it and try again:
  rustup update stable"
fi

# RocksDB needs C++20, which an older compiler does not support.
compiles_cxx20() {
    command -v cc >/dev/null 2>&1 && command -v c++ >/dev/null 2>&1 &&
        printf '#include <string>\n#include <bit>\nint main() { return 0; }\n' |
        c++ -std=c++20 -x c++ -fsyntax-only - >/dev/null 2>&1
}

# bindgen loads libclang at run time and reads the C headers that come with it.
has_libclang() {
    for folder in ${LIBCLANG_PATH:-} /usr/lib/llvm-*/lib /usr/lib64 /usr/lib/*-linux-gnu \
        /usr/lib /usr/local/lib; do
        for library in "$folder"/libclang.so* "$folder"/libclang-*.so*; do
            [ -e "$library" ] && return 0
        done
    done
    return 1
}
has_clang_headers() {
    for header in /usr/lib/llvm-*/lib/clang/*/include/stddef.h /usr/lib/clang/*/include/stddef.h \
        /usr/lib64/clang/*/include/stddef.h /usr/local/lib/clang/*/include/stddef.h; do
        [ -e "$header" ] && return 0
    done
    return 1
}

has_certificates() {
    [ -n "${SSL_CERT_FILE:-}${SSL_CERT_DIR:-}${CARGO_HTTP_CAINFO:-}" ] && return 0
    for bundle in /etc/ssl/certs/ca-certificates.crt /etc/pki/tls/certs/ca-bundle.crt \
        /etc/ssl/cert.pem; do
        [ -s "$bundle" ] && return 0
    done
    return 1
}

missing=
compiles_cxx20 || missing="$missing g++"
{ has_libclang && has_clang_headers; } || missing="$missing libclang-dev"
has_certificates || missing="$missing ca-certificates"
command -v curl >/dev/null 2>&1 || missing="$missing curl"
[ -n "$missing" ] || exit 0
missing=${missing# }

if ! command -v apt-get >/dev/null 2>&1; then
    fail "missing: $missing (Debian package names). Install them and try again."
fi
if [ "$(id -u)" -ne 0 ]; then
    fail "missing: $missing. Run this, and try again:
  sudo apt-get update && sudo apt-get install -y --no-install-recommends $missing"
fi
printf 'setup: installing %s\n' "$missing"
export DEBIAN_FRONTEND=noninteractive
apt-get update -q
# Unquoted, so that each package name is a separate argument.
# shellcheck disable=SC2086
apt-get install -y -q --no-install-recommends $missing
compiles_cxx20 || fail "the C++ compiler of this system cannot compile C++20: install a newer one."
