# shellcheck shell=bash

## Run known attacks against a local three-node cluster, and check that each one fails
drill-attacks() {
    build_optimized --bin chancery --bin attacks
    "$OPTIMIZED/attacks"
}

## Inject faults into real nodes and check the guarantees: ROUNDS=100; FROM=n continues at round n
drill-nemesis() {
    build_optimized --bin chancery --bin nemesis
    CHANCERY_NEMESIS_OUT=${CHANCERY_NEMESIS_OUT:-$TARGET/nemesis} ROUNDS=${ROUNDS:-100} FROM=${FROM:-0} \
        "$OPTIMIZED/nemesis"
}

## Simulate power failures on real nodes: ROUNDS=100; FROM=n continues at round n
drill-powercut() {
    build_optimized --bin chancery --bin powercut
    CHANCERY_POWERCUT_OUT=${CHANCERY_POWERCUT_OUT:-$TARGET/powercut} ROUNDS=${ROUNDS:-100} FROM=${FROM:-0} \
        "$OPTIMIZED/powercut"
}

## Run three nodes for an hour under mixed load, then with abusive clients (see docs/internals/testing.md)
drill-soak() {
    build_optimized --bin chancery --bin soak
    CHANCERY_SOAK_OUT=${CHANCERY_SOAK_OUT:-$TARGET/soak} "$OPTIMIZED/soak"
}

## Replace every node, restart every gateway and rotate all keys and certificates under load
drill-replace() {
    build_optimized --bin chancery --bin drill-replace
    "$OPTIMIZED/drill-replace"
}

## Test OAuth behind HAProxy and nginx through an upgrade, crashes, node changes and three key rotations
drill-oauth() {
    need binary released setup-interop setup-oauth
    cargo build --workspace --bin drill-oauth
    PATH=$PATH:/usr/sbin
    for balancer in haproxy nginx; do
        with_binary "$TARGET/debug/drill-oauth" $balancer "$TARGET/clients/oauth/spring-introspection/target/ledger.jar"
    done
}

## Kill gateways and nodes during 10,000 writes, and check that each has a record
drill-records() {
    build_optimized --bin chancery --bin drill-records
    "$OPTIMIZED/drill-records"
}

## Measure the latency of logging a call before the gateway forwards it, and the size of a record on a node
bench-records() {
    need binary
    build_optimized --bin drill-records
    with_binary "$OPTIMIZED/drill-records" benchmark
}

## Measure what mirrors, a fleet of starting verifiers and large removals cost a node's mints: ARGS=fleet
bench-bursts() {
    need binary
    build_optimized --bin bursts
    local part
    [ $# != 0 ] || set -- mirrors fleet dependants
    for part; do with_binary "$OPTIMIZED/bursts" $part; done
}
