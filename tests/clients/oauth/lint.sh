#!/bin/sh
# Checks the types and the style of the programs in tests/clients/interop and examples, with what `install.sh DIR` installed.
# Those in examples/python and all in TypeScript are checked with the packages.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/harness/scripts/suite.sh
. "$here/../../harness/scripts/suite.sh"
install_go
examples=$(cd "$here/../../../examples" && pwd)

bin="$into/python/bin"
install_python -r "$here/python/linters.txt"
cd "$here/python"
set -- . ../../conformance ../../examples ../../../repository/handbook ../../../releases \
    "$examples/python-authlib" "$examples/python-verifier"
"$bin/ruff" check --quiet --no-cache --config pyproject.toml "$@"
"$bin/ruff" format --quiet --no-cache --check --config pyproject.toml "$@"
"$bin/mypy" --no-error-summary --cache-dir="$into/mypy" ./*.py ../../examples/*.py ../../../repository/handbook/*.py \
    ../../../releases/*.py ../../../releases/rust-sdk/*.py ../../conformance/ocsf*.py \
    "$examples"/python-authlib/*.py "$examples"/python-verifier/*.py
"$bin/kubernetes-validate" --strict "$examples"/kubernetes/*.yaml >"$into/kubernetes.log" ||
    fail "$(cat "$into/kubernetes.log")"

cp "$here/../../harness/eslint.config.mjs" "$into/javascript/"
cd "$into/javascript"
npm install --silent --no-audit --no-fund --no-package-lock
npx tsc
npx eslint .

for module in "$here/go" "$examples/go-grpc" "$examples/go-oauth2"; do
    cd "$module"
    test -z "$(gofmt -l .)" || fail "gofmt would change $(gofmt -l .)"
    go vet ./...
done
