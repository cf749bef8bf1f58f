#!/bin/sh
# Checks the types and style of this directory, with what install.sh installed into DIR: lint.sh DIR quick|all
set -eu
which=${2:?usage: lint.sh DIR quick|all}
tools=$(cd "$1" && pwd)
linters=$tools/javascript-linters
PATH=$tools/python-linters/bin:$linters/node_modules/.bin:$tools/conda/bin:$PATH
cd "$(dirname "$0")"
settings=../oauth/python/pyproject.toml

ruff check --quiet --no-cache --config "$settings" .
ruff format --quiet --no-cache --check --config "$settings" .
mypy --no-error-summary --config-file "$settings" --cache-dir="$tools/cache/mypy-harness" ./*.py
[ "$which" = all ] && [ -d "$tools/python" ] || exit 0

mypy --no-error-summary --config-file "$settings" --cache-dir="$tools/cache/mypy" \
    --python-executable "$tools/python/bin/python" programs/*.py
cp ../../harness/eslint.config.mjs "$linters/"
cp programs/*.mjs ../oauth/javascript/tsconfig.json "$tools/vercel/"
cd "$tools/vercel"
tsc --typeRoots "$linters/node_modules/@types" --types node
eslint --config "$linters/eslint.config.mjs" ./*.mjs
