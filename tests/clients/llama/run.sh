#!/bin/sh
# Checks that budgets are charged what a real llama.cpp server reports: run.sh DIR CHANCERY
# It installs a small model in DIR, and llama.cpp too unless `llama-server` is on the PATH.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
mkdir -p "$1"
into=$(cd "$1" && pwd)
PATH="$PATH:$into/server/bin"
if ! command -v llama-server >/dev/null; then
    command -v micromamba >/dev/null || { echo "install llama.cpp's llama-server, or micromamba" >&2; exit 1; }
    micromamba create --yes --quiet --prefix "$into/server" --channel conda-forge 'llama.cpp=9222=cpu*'
fi
linters="$here/../oauth/python"
bin="$into/python/bin"
"$here/../../harness/scripts/venv.sh" "$into/python" -r "$here/requirements.txt" -r "$linters/linters.txt"
"$bin/ruff" check --quiet --no-cache --config "$linters/pyproject.toml" "$here"
"$bin/ruff" format --quiet --no-cache --check --config "$linters/pyproject.toml" "$here"
"$bin/mypy" --no-error-summary --config-file "$linters/pyproject.toml" --cache-dir="$into/mypy" "$here"/*.py
[ -f "$into/model.gguf" ] || "$bin/python" "$here/model.py" "$into/model.gguf"
exec "$bin/python" "$here/charges.py" "$into/model.gguf" "$2"
