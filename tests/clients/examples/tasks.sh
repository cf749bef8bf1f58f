# shellcheck shell=bash

## Run the examples, including those for nginx and Envoy, against a node
suite-examples() {
    need binary setup-interop setup-oauth
    PATH=$PATH:/usr/sbin:$TARGET/interop/nginx/usr/sbin:$TARGET/interop/workload/python/bin
    with_binary tests/clients/examples/run.sh "$TARGET/clients/oauth"
}
