# shellcheck shell=bash

## Run the conformance suite against the five languages' packages and the examples: ARGS='python -k killed' or ARGS=--faults
suite-libraries() {
    need binary released
    with_binary tests/clients/libraries/run.sh "$@"
    [ $# = 0 ] || return 0
    for language in typescript java; do
        CHANCERY_BIN=$CHANCERY_RELEASED/5d12a0da/chancery $language/check.sh "$TARGET/clients/$language" released
    done
}

## Check that Python and TypeScript programs keep renewing five-minute tokens: HOURS=2
drill-long-run() {
    need binary
    export HOURS=${HOURS:-2}
    with_binary python/check.sh "$TARGET/clients/python" long_run
    with_binary typescript/check.sh "$TARGET/clients/typescript" long-run
}
