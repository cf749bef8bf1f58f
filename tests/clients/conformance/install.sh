#!/bin/sh
# Installs MCP's conformance suite and what the programs beside this file need into the directory DIR, each in a fixed
# version. `run.sh` runs them.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/harness/scripts/suite.sh
. "$here/../../harness/scripts/suite.sh"

need curl:curl npm:npm openssl:openssl
install_python -r "$here/requirements.txt"
"$install" npm "$into" "$here/package.json"
install_typescript
