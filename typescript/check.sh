#!/bin/sh
# typescript/check.sh DIR [TEST | --lint | --install]: runs the tests of the TypeScript package, or one file
# of them. --lint runs the linter and the type checker instead. It works in DIR, where its tools are installed
# once; --install does only that. The tests start a node: CHANCERY_BIN names the binary, by default that of
# `make binary`.
set -eu
tools=${1:?usage: typescript/check.sh DIRECTORY-FOR-TOOLS}
cd "$(dirname "$0")"
../tests/harness/scripts/install.sh npm "$tools" package.json
export CHANCERY_BIN="${CHANCERY_BIN:-$(cd .. && pwd)/target/optimized/debug/chancery}"
CHANCERY_VECTORS=$(cd ../tests/clients/vectors && pwd)
export CHANCERY_VECTORS
scripts=$(cd ../tests/harness/scripts && pwd)

rm -rf "$tools/src" "$tools/test" "$tools/dist" "$tools/examples"
cp -R README.md biome.json tsconfig*.json src test "$tools"
# Without their package.json, so that they find the package that is checked here.
for example in typescript typescript-oauth4webapi; do
    mkdir -p "$tools/examples/$example"
    cp "../examples/$example"/*.ts "$tools/examples/$example/"
done
cp ../examples/workerd/config.capnp "$tools/examples"
cd "$tools"
[ "${2:-}" != --install ] || exit 0
if [ "${2:-}" = --lint ]; then
    node_modules/.bin/biome check .
    node_modules/.bin/tsc
    node_modules/.bin/tsc -p tsconfig.build.json
    exec node_modules/.bin/tsc -p tsconfig.examples.json
fi
# The service that `make bench PART=packages` measures.
if [ "${2:-}" = --bench-service ]; then
    shift 2
    exec node test/bench-service.ts "$@"
fi

# Compares the CPU time of `protect` with reuse, and in the latest release.
if [ "${2:-}" = --bench-direct ]; then
    git -C "$scripts/../../.." archive --prefix=released/ "${LATEST_RELEASE:-41b1f43f}:typescript" src | tar -x
    exec node test/bench-direct.ts
fi

run() { exec "$scripts/report-skips.sh" typescript node --test --test-reporter=spec "$@"; }
[ $# -le 1 ] || run "test/$2.ts"
node_modules/.bin/tsc -p tsconfig.build.json
run test/*.test.ts
