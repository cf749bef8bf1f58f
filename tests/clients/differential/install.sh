#!/bin/sh
# Installs the servers, clients and linters of the differential test into the directory $1, in fixed versions.
set -eu

PROGRAMS='git-lfs=3.7.1 gitea=1.25.5 minio-server=2025.01.20.14.49.07 nginx=1.31.1 rclone=1.73.3'
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/harness/scripts/suite.sh
. "$here/../../harness/scripts/suite.sh"
need curl:curl git:git ip:iproute2 openssl:openssl
linters=$here/../oauth/python/linters.txt
once "$0" "$linters"
install_python --constraint "$linters" boto3==1.45.8 grpcio==1.80.0 mypy ruff
# Without micromamba, run.sh reports a skip.
command -v micromamba >/dev/null 2>&1 || exit 0

printf 'differential: installing %s into %s\n' "$PROGRAMS" "$into"
rm -rf "$into/conda"
# shellcheck disable=SC2086
micromamba create --yes --quiet --prefix "$into/conda" --channel conda-forge $PROGRAMS
: >"$stamp"
