#!/bin/sh
# Installs the SDKs and tracers of `make suite NAME=approvals` into the directory $1, in fixed versions.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/harness/scripts/suite.sh
. "$here/../../harness/scripts/suite.sh"
need curl:curl ip:iproute2 openssl:openssl
install_conda nodejs=24.16.0
PATH=$into/conda/bin:$PATH "$install" npm "$into/js" "$here/package.json"
install_python -r "$here/requirements.txt"
