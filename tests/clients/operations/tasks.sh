# shellcheck shell=bash

## Install the providers' SDKs, MinIO and nginx
setup-operations() {
    tests/clients/operations/install.sh "$TARGET/operations"
}

## Test operation rules with real SDKs and MinIO, after the github suite: ARGS='-k slack' or ARGS=providers
suite-operations() {
    [ $# != 0 ] || need suite-github
    need binary setup-operations
    in_namespaces operations "$@"
    [ $# = 0 ] || return 0
    in_namespaces operations providers
    in_namespaces operations routes
}

## Measure what operation rules add to a gateway's CPU time
bench-operations() {
    need binary setup-operations
    in_namespaces operations benchmark
}
