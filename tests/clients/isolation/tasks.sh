# shellcheck shell=bash

## Install the toolchains that the isolation suite runs in the sandbox
setup-isolation() {
    tests/clients/isolation/install.sh "$TARGET/isolation"
}

## Try each way out of `agent run --isolate`, and check that ordinary work succeeds inside
suite-isolation() {
    need binary released setup-isolation
    RELEASED_BIN=$CHANCERY_RELEASED/$LATEST_RELEASE/chancery with_binary tests/clients/isolation/run.sh
}

## Kill isolated runs at random moments, and check that the next start cleans up: KILLS=100 SEED=1
drill-isolation-kills() {
    need binary
    KILLS=${KILLS:-100} with_binary tests/clients/isolation/run.sh test_killed_runs
}

## Measure what isolation adds to the start of a run and to a request
bench-isolation() {
    need binary released
    RELEASED_BIN=$CHANCERY_RELEASED/$LATEST_RELEASE/chancery with_binary tests/clients/isolation/run.sh benchmark
}
