#!/bin/sh
# Checks the types and style of this directory against what install.sh installed into DIR, with the linters of
# ../interop/clients: lint.sh DIR LINTERS quick|all
set -eu
tools=$(cd "$1" && pwd)
linters=$(cd "$2" && pwd)
cd "$(dirname "$0")"
settings=../interop/clients/python/pyproject.toml
mypy() { "$linters/python/bin/mypy" --no-error-summary --config-file "$settings" --cache-dir="$tools/cache/mypy" "$@"; }

"$linters/python/bin/ruff" check --quiet --no-cache --config "$settings" .
"$linters/python/bin/ruff" format --quiet --no-cache --check --config "$settings" .
mypy ./*.py
[ "$3" = all ] && [ -d "$tools/python" ] || exit 0

mypy --python-executable "$tools/python/bin/python" programs/*.py
modules=$linters/javascript/node_modules
cp programs/*.mjs ../interop/clients/javascript/tsconfig.json "$tools/vercel/"
cd "$tools/vercel"
"$modules/.bin/tsc" --typeRoots "$modules/@types" --types node
"$modules/.bin/eslint" --config "$linters/javascript/eslint.config.mjs" ./*.mjs
