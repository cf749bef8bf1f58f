#!/bin/sh
# Installs this suite's servers and clients into the directory $1. Keycloak comes from `make setup NAME=interop`.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/harness/scripts/suite.sh
. "$here/../../harness/scripts/suite.sh"
need curl:curl ip:iproute2 openssl:openssl
install_python -r "$here/requirements.txt"
install_conda minio-client=2025.08.13.08.35.41 minio-server=2025.01.20.14.49.07 vault=2.0.1
"$here/../interop/balancers.sh" "$into"
