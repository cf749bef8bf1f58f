#!/bin/sh
# Checks the types and style of this directory with what `install.sh DIR` installed: lint.sh DIR
set -eu
tools=$(cd "${1:?usage: lint.sh DIR}" && pwd)
cd "$(dirname "$0")"
settings=../oauth/python/pyproject.toml
"$tools/python/bin/ruff" check --quiet --no-cache --config "$settings" .
"$tools/python/bin/ruff" format --quiet --no-cache --check --config "$settings" .
"$tools/python/bin/mypy" --no-error-summary --config-file "$settings" --cache-dir="$tools/mypy" \
    --ignore-missing-imports ./*.py
