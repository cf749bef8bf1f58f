#!/bin/sh
# Runs one tier of the Rust tests, without doctests: rust.sh default|extended FILTER CARGO-ARGUMENT…
# FILTER is a part of the names of the tests to run, or empty.
#
# cargo-nextest runs the tests of all executables in parallel. Without it, `cargo test` runs the same tests.
set -eu
cd "$(dirname "$0")/../../.."
tier=$1 filter=$2
shift 2

if tests/harness/scripts/tool.sh cargo-nextest; then
    [ "$tier" = default ] || set -- "$@" --run-ignored only
    exec cargo nextest run --profile "$tier" "$@" ${filter:+"$filter"}
fi
echo "cargo-nextest is not installed: using cargo test, which is slower" >&2
case $tier in
default) selection=$filter ;;
# The modules of the second tier, as in .config/nextest.toml.
extended) selection="--ignored ${filter:-upgrades:: interop:: console::}" ;;
esac
# shellcheck disable=SC2086
if [ -n "$filter" ]; then
    listed=$(cargo test --tests "$@" -- --list $selection)
    case $listed in *": test"*) ;; *) echo "error: no test's name contains \"$filter\"" >&2 && exit 1 ;; esac
fi
# shellcheck disable=SC2086
exec cargo test --tests --no-fail-fast "$@" -- $selection
