#!/bin/sh
# Installs a small model into the directory $1, and llama.cpp too unless `llama-server` is on the PATH.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/harness/scripts/suite.sh
. "$here/../../harness/scripts/suite.sh"
command -v llama-server >/dev/null || "$install" conda "$into/server" 'llama.cpp=9222=cpu*'
install_python -r "$here/requirements.txt"
[ -f "$into/model.gguf" ] || "$into/python/bin/python" "$here/model.py" "$into/model.gguf"
