#!/bin/sh
# Runs the tests of the Python package: python/check.sh DIR [TEST | --lint | --install | --bench-direct | --bench-reuse]
#
# TEST selects one test file, which runs with both major versions of the MCP SDK. --lint runs the
# linter and the type checker instead. The tools are installed into DIR once, and --install only
# installs them. The tests start a node from CHANCERY_BIN, by default the binary that `make binary`
# builds.
set -eu
tools=${1:?usage: python/check.sh DIRECTORY-FOR-TOOLS}
mkdir -p "$tools"
tools=$(cd "$tools" && pwd)
cd "$(dirname "$0")"

# One environment for each major version of the MCP SDK. LangChain's adapters need version 1.
for line in mcp1 mcp2; do
    ../tests/harness/scripts/install.sh pip "$tools/$line" -r "tests/requirements-$line.txt" -e "$(pwd -P)"
done
../tests/harness/scripts/install.sh pip "$tools/a2a" -r ../examples/python-a2a/requirements.txt -e "$(pwd -P)[direct]"
[ "${2:-}" != --install ] || exit 0
bin=$tools/mcp1/bin
if [ "${2:-}" = --lint ]; then
    set -- . ../examples/python ../examples/python-a2a ../examples/python-delegation ../examples/python-grpc \
        ../examples/python-direct ../examples/quickstart
    "$bin/ruff" check "$@"
    "$bin/ruff" format --check "$@"
    "$bin/mypy" --cache-dir "$tools/mypy" src tests ../examples/python ../tests/clients/libraries/python
    "$bin/mypy" --cache-dir "$tools/mypy-a2a" --python-executable "$tools/a2a/bin/python" ../examples/python-a2a
    "$bin/mypy" --cache-dir "$tools/mypy" src ../examples/python-delegation ../examples/python-grpc ../examples/quickstart
    "$bin/mypy" --cache-dir "$tools/mypy" src ../examples/python-direct
    exit
fi
# The service that `make bench PART=packages` measures.
if [ "${2:-}" = --bench-service ]; then
    shift 2
    exec "$tools/mcp1/bin/python" tests/bench_service.py "$@"
fi
[ "${2:-}" != --bench-direct ] || exec "$bin/python" tests/bench_direct.py "${3:-5}"
[ "${2:-}" != --bench-reuse ] || exec "$bin/python" tests/bench_reuse.py "${3:-5}" "${4:-10000}"

if [ $# -gt 1 ]; then
    for line in mcp1 mcp2; do "$tools/$line/bin/pytest" --quiet -s "tests/$2.py" & done
    wait %1 && wait %2
    exit
fi

# These tests mostly wait on clocks, so they run beside the rest.
"$tools/mcp2/bin/pytest" --quiet -p no:cacheprovider tests/test_mcp*.py >"$tools/mcp2.log" 2>&1 &
mcp2=$!
trap 'wait; cat "$tools/mcp2.log"' EXIT
"$bin/pytest" --quiet
wait "$mcp2"
