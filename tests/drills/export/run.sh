#!/bin/sh
# Runs the export drill, and checks its files with each engine: run.sh TARGET RECORDS duckdb|chdb…
set -eu
here=$(cd "$(dirname "$0")" && pwd)
target=$(cd "$1" && pwd)
records=$2
shift 2
linters="$here/../../clients/oauth/python"
bin="$target/export/bin"
"$here/../../harness/scripts/venv.sh" "$target/export" --constraint "$here/constraints.txt" --constraint "$linters/linters.txt" mypy ruff "$@"
"$bin/ruff" check --quiet --no-cache --config "$linters/pyproject.toml" "$here"
"$bin/ruff" format --quiet --no-cache --check --config "$linters/pyproject.toml" "$here"
"$bin/mypy" --no-error-summary --config-file "$linters/pyproject.toml" --cache-dir="$target/export/mypy" "$here"/*.py
exec "$target/debug/drill-export" "$records" "$bin/python" "$here/queries.py" "$@"
