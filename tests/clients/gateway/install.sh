#!/bin/sh
# Installs the API clients of `tests/e2e/gateway/interop` into the directory $1, in fixed versions. gh and a
# Node.js that can use a proxy come from conda-forge; without micromamba, their tests are skipped.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/harness/scripts/suite.sh
. "$here/../../harness/scripts/suite.sh"
need curl:curl git:git npm:npm
install_conda gh=2.102.0 nodejs=24.16.0
install_python -r "$here/requirements.txt"
"$install" npm "$into/javascript" "$here/package.json"
