# shellcheck shell=bash

## Run the conformance suite against the five languages' packages and the examples: ARGS='python -k killed' or ARGS=--faults
suite-libraries() {
    need binary
    with_binary tests/clients/libraries/run.sh "$@"
}

## Stop agents that call services with reuse, behind HAProxy and during faults: STOPS=1000
drill-reuse() {
    need binary
    tests/harness/scripts/need.sh nft:nftables ss:iproute2
    with_binary tests/clients/libraries/run.sh --stops "${STOPS:-1000}"
}

## Measure the CPU time of three nodes for 1,000 processes that reuse verdicts
bench-reuse() {
    need binary
    with_binary tests/clients/libraries/run.sh --fleet
}

## Check that Python and TypeScript programs keep renewing five-minute tokens: HOURS=2
drill-long-run() {
    need binary
    export HOURS=${HOURS:-2}
    with_binary python/check.sh "$TARGET/clients/python" long_run
    with_binary typescript/check.sh "$TARGET/clients/typescript" long-run
}
