# shellcheck shell=bash

## Run the conformance suite against the five languages' packages and the examples: ARGS='python -k killed' or ARGS=--faults
suite-libraries() {
    need binary
    with_binary tests/clients/libraries/run.sh "$@"
}

## Check that Python and TypeScript programs keep renewing five-minute tokens: HOURS=2
drill-long-run() {
    need binary
    export HOURS=${HOURS:-2}
    with_binary python/check.sh "$TARGET/clients/python" long_run
    with_binary typescript/check.sh "$TARGET/clients/typescript" long-run
}
