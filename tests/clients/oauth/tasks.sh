# shellcheck shell=bash

## Install the OAuth client libraries
setup-oauth() {
    tests/clients/oauth/install.sh "$TARGET/clients/oauth"
}

## Test the OAuth clients of docs/reference/compatible-clients.md against a node
suite-oauth() {
    need binary setup-oauth
    with_binary tests/clients/oauth/run.sh "$TARGET/clients/oauth"
}
