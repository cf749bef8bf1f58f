#!/bin/sh
# Checks the types and style of this directory, with the linters of ../oauth: lint.sh LINTERS
set -eu
linters=$(cd "$1" && pwd)/python
cd "$(dirname "$0")"
settings=../oauth/python/pyproject.toml

"$linters/bin/ruff" check --quiet --no-cache --config "$settings" .
"$linters/bin/ruff" format --quiet --no-cache --check --config "$settings" .
"$linters/bin/mypy" --no-error-summary --config-file "$settings" --cache-dir=/dev/null ./*.py
