# shellcheck shell=bash

## Test the Go package
suite-go() {
    need binary
    with_binary go/check.sh "$TARGET/clients/go"
}

## Compare the Go and Rust verifiers on 100,000 generated cases, and run the Go examples against the last release
suite-go-extended() {
    need binary released
    build_optimized --example verdicts
    CHANCERY_VERDICTS=$OPTIMIZED/examples/verdicts with_binary go/check.sh "$TARGET/clients/go" --differential
    with_binary go/check.sh "$TARGET/clients/go" --grpcurl
    CHANCERY_BIN=$CHANCERY_RELEASED/$LATEST_RELEASE/chancery go/check.sh "$TARGET/clients/go" 'TestExamples|TestRevokedTokenIsRefused'
}

## Run a Go client and Go services through a leader kill, partitions and the replacement of all nodes
drill-go() {
    need binary
    with_binary go/check.sh "$TARGET/clients/go" --drill
}
