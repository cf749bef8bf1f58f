#!/bin/sh
# Checks the types and the style of the programs in this directory against what `install.sh DIR` installed. The
# linters are those of ../oauth, in the directory LINTERS: lint.sh DIR LINTERS
set -eu
here=$(cd "$(dirname "$0")" && pwd)
linters=$(cd "$2" && pwd)
set -- "$1"
# shellcheck source=tests/harness/scripts/suite.sh
. "$here/../../harness/scripts/suite.sh"
clients="$here/../oauth"
once "$0" "$here"/*.py "$here"/*.mjs "$here/requirements.txt" "$here/package.json" "$clients/python/linters.txt"

cd "$here"
bin="$linters/python/bin"
settings="$clients/python/pyproject.toml"
"$bin/ruff" check --quiet --no-cache --config "$settings" .
"$bin/ruff" format --quiet --no-cache --check --config "$settings" .
"$bin/mypy" --no-error-summary --config-file "$settings" --cache-dir="$into/mypy" \
    --python-executable "$into/python/bin/python" ./*.py

modules="$linters/javascript/node_modules"
cp ./*.mjs "$clients/javascript/tsconfig.json" "$into/javascript/"
cd "$into/javascript"
"$modules/.bin/tsc" --typeRoots "$modules/@types" --types node
"$modules/.bin/eslint" --config "$linters/javascript/eslint.config.mjs" ./*.mjs
: >"$stamp"
