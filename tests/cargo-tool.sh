#!/bin/sh
# Succeeds if a Cargo subcommand is available: cargo-tool.sh nextest|deny
#
# One that is not on the PATH is installed from conda-forge, where micromamba is available. It goes beside
# the target directory, into a directory that the Makefile adds to the PATH.
set -eu
case $1 in
nextest) version=0.9.132 ;;
deny) version=0.19.0 ;;
esac
tool=cargo-$1
tools=${CARGO_TOOLS:?run this through make}

! command -v "$tool" >/dev/null 2>&1 || exit 0
command -v micromamba >/dev/null 2>&1 || exit 1
echo "installing $tool $version into $tools"
rm -rf "${tools:?}/$tool"
micromamba create --yes --quiet --prefix "$tools/$tool" --channel conda-forge "$tool=$version" >&2
mkdir -p "$tools/bin"
ln -sf "../$tool/bin/$tool" "$tools/bin/"
