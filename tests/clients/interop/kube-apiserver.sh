#!/bin/sh
# Installs a Kubernetes API server and etcd from conda-forge into the directory $1, in fixed versions, for
# `tests/e2e/interop/kubernetes.rs`. Without micromamba it installs nothing, and that test is skipped.
set -eu

KUBERNETES=1.34.3
ETCD=3.4.16
# shellcheck source=tests/harness/scripts/suite.sh
. "$(dirname "$0")/suite.sh"
once "$0"
command -v micromamba >/dev/null 2>&1 || exit 0

printf 'interop: installing kube-apiserver %s and etcd %s into %s\n' "$KUBERNETES" "$ETCD" "$into"
rm -rf "$into"
micromamba create --yes --quiet --prefix "$into" --channel conda-forge \
    "kubernetes-server=$KUBERNETES" "etcd=$ETCD"
: >"$stamp"
