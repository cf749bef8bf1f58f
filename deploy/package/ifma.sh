# shellcheck shell=sh

# The rustc flag that adds the AVX-512 IFMA back end to curve25519-dalek, which verifies Ed25519 signatures.
# The library selects it at run time, and uses AVX2 or portable code on other processors. The flag is for
# x86-64 only: the library's build fails with it on any other architecture.
# shellcheck disable=SC2034 # The scripts that source this file use it.
IFMA_FLAG='--cfg curve25519_dalek_backend="avx512"'
