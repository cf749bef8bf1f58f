#!/bin/sh
# install.sh DIR: puts the drill's Go program, Node.js and the Python package into DIR.
set -eu
# shellcheck source=tests/harness/scripts/suite.sh
. "$(dirname "$0")/../../harness/scripts/suite.sh"
root=$(dirname "$tests")
go -C "$root/go" build -o "$into/go" ./internal/drillprogram
ln -sf "$(command -v node)" "$into/node"
install_typescript
install_python -r "$root/python/tests/requirements-mcp1.txt" -e "$root/python"
