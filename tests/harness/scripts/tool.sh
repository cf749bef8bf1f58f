#!/bin/sh
# Succeeds if a development tool is available: tool.sh actionlint|cargo-nextest|cargo-deny|uv
#
# A tool that is not on the PATH is installed from conda-forge, where micromamba is available. It goes beside
# the target directory, into a directory that the Makefile names and adds to the PATH.
set -eu
tool=$1
case $tool in
actionlint) version=1.7.12 ;;
cargo-nextest) version=0.9.132 ;;
cargo-deny) version=0.19.0 ;;
uv) version=0.12.21 ;;
esac
tools=${CHANCERY_TOOLS:-}

! command -v "$tool" >/dev/null 2>&1 || exit 0
[ -n "$tools" ] && command -v micromamba >/dev/null 2>&1 || exit 1

mkdir -p "$tools/bin"
"$(dirname "$0")/install.sh" conda "$tools/$tool" "$tool=$version"
ln -sf "../$tool/bin/$tool" "$tools/bin/"
