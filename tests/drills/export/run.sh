#!/bin/sh
# Runs the export drill, and checks its files with each engine: run.sh TARGET RECORDS duckdb|chdb…
set -eu
here=$(cd "$(dirname "$0")" && pwd)
target=$(cd "$1" && pwd)
records=$2
shift 2
scripts=$here/../../harness/scripts
"$scripts/install.sh" pip "$target/export" --constraint "$here/constraints.txt" "$@"
"$scripts/lint.sh" export
exec "$target/optimized/debug/drill-export" "$records" "$target/export/bin/python" "$here/queries.py" "$@"
