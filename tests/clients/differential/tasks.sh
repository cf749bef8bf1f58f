# shellcheck shell=bash

## Install the clients and servers of the differential suite
setup-differential() {
    tests/clients/differential/install.sh "$TARGET/differential"
}

## Compare real clients' results with and without the gateway: ARGS='--seed 7 --only ranges'
suite-differential() {
    need binary setup-differential
    in_namespaces differential --silence 300 "$@"
}

## Run one round of the differential suite, with a fixed seed
suite-differential-quick() {
    need binary setup-differential
    in_namespaces differential --seed 1 --rounds 1
}
