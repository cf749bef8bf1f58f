#!/bin/sh
# Lints and type-checks the tests that are not written in Rust, with the settings in tests/harness/lint:
#
#   lint.sh                 every suite, and the examples that no client package checks
#   lint.sh --fix           formats the Python files, and applies ruff's suggestions
#   lint.sh agents|export|llama
#                           checks types against that suite's libraries, which are too large to install for a lint
set -eu
what=${1:-all}
root=$(cd "$(dirname "$0")/../../.." && pwd)
target=$(realpath -m "${CARGO_TARGET_DIR:-$root/target}")
set -- "$target/lint"
# shellcheck source=tests/harness/scripts/suite.sh
. "$root/tests/harness/scripts/suite.sh"
cd "$root"
settings=$root/tests/harness/lint
clients=tests/clients harness=tests/harness/python

install_python -r "$settings/requirements.txt"
"$install" npm "$into/js" "$settings/package.json"
cp "$settings/eslint.config.mjs" "$into/js/"
PATH=$into/python/bin:$into/js/node_modules/.bin:$PATH

ruff() {
    command ruff "$@" --quiet --no-cache --config "$settings/pyproject.toml" \
        tests examples/python-authlib examples/python-verifier
}

# python_types ENVIRONMENT MYPY-ARGUMENT…: checks files against the libraries in a virtual environment.
python_types() {
    environment=$1
    shift
    MYPYPATH=$harness mypy --no-error-summary --config-file "$settings/pyproject.toml" \
        --cache-dir "$environment/mypy" --python-executable "$environment/bin/python" "$@"
}

# partial_types ENVIRONMENT FILE…: the same, for files that import libraries which the environment lacks.
partial_types() {
    python_types "$@" --ignore-missing-imports --cache-dir "$1/mypy-partial"
}

# javascript_types DIRECTORY FILE…: checks files against the libraries that npm installed into the directory.
javascript_types() {
    copy=$1/lint
    shift
    rm -rf "$copy"
    mkdir "$copy"
    cp "$settings/tsconfig.json" "$@" "$copy"
    tsc --project "$copy" --typeRoots "$into/js/node_modules/@types" --types node
}

check_python() {
    ruff check
    ruff format --check
    python_types "$into/python" $harness/harness $harness/mock_apis.py $clients/agents/*.py $clients/github \
        $clients/isolation $clients/story $clients/llama/charges.py $clients/daily
    python_types "$into/python" tests/harness/tiers
    partial_types "$into/python" $clients/differential $clients/llama/model.py tests/drills/export

    oauth=$target/clients/oauth/python gateway=$target/interop/gateway/python
    "$install" pip "$oauth" -r $clients/oauth/python/requirements.txt
    python_types "$oauth" $clients/oauth/python $clients/examples $clients/conformance/ocsf*.py \
        tests/repository/handbook tests/releases examples/python-authlib examples/python-verifier
    python_types "$oauth" $clients/libraries/*.py
    partial_types "$oauth" $clients/approvals
    partial_types "$oauth" $clients/operations
    partial_types "$oauth" $clients/surroundings
    partial_types "$oauth" $clients/upstream
    "$install" pip "$gateway" -r $clients/gateway/requirements.txt
    python_types "$gateway" $clients/gateway $clients/accounts
    "$install" pip "$target/tenants/python" -r $clients/tenants/requirements.txt
    (harness=$harness:python/src && python_types "$target/tenants/python" --follow-imports silent $clients/tenants)
    "$install" pip "$target/pools/python" -r tests/drills/pools/requirements.txt
    (harness=$harness:python/src && python_types "$target/pools/python" --follow-imports silent tests/drills/pools)
}

check_javascript() {
    eslint --config "$into/js/eslint.config.mjs" 'tests/**/*.{cjs,mjs}'
    for each in approvals:approvals/js oauth/javascript:clients/oauth/javascript \
        gateway:interop/gateway/javascript interop:interop/issuer; do
        "$install" npm "$target/${each#*:}" "$clients/${each%:*}/package.json"
        javascript_types "$target/${each#*:}" "$clients/${each%:*}"/*.mjs
    done

    console=$target/interop/console
    "$install" npm "$console" $clients/console/package.json
    rm -rf "$console/assets"
    mkdir "$console/assets"
    cp $clients/console/*.json "$console"
    cp crates/operator/console/assets/*.js crates/operator/console/assets/*.css "$console/assets"
    (cd "$console" && node_modules/.bin/biome check . && node_modules/.bin/tsc)
}

check_go() {
    configure_go
    for module in $clients/oauth/go examples/go-grpc examples/go-oauth2; do
        [ -z "$(gofmt -l $module)" ] || fail "gofmt would change $(gofmt -l $module)"
        go vet -C $module ./...
    done
}

case $what in
all)
    check_python
    check_javascript
    check_go
    kubernetes-validate --strict examples/kubernetes/*.yaml >"$into/kubernetes.log" || fail "$(cat "$into/kubernetes.log")"
    ;;
--fix) ruff check --fix-only && ruff format ;;
agents)
    # Without micromamba, the agents are not installed.
    [ -d "$target-agents/python" ] || exit 0
    python_types "$target-agents/python" $clients/agents/programs
    javascript_types "$target-agents/vercel" $clients/agents/programs/*.mjs
    ;;
export) python_types "$target/export" tests/drills/export ;;
llama) python_types "$target-llama/python" $clients/llama ;;
*) fail "usage: lint.sh [--fix | agents | export | llama]" ;;
esac
