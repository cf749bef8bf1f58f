# shellcheck shell=bash

## Install the tools of the conformance suite
setup-conformance() {
    tests/clients/conformance/install.sh "$TARGET/conformance"
}

## Run the MCP, FAPI 2.0, JOSE cookbook and OCSF checks of docs/reference/compatible-clients.md
suite-conformance() {
    need binary setup-conformance
    with_binary tests/clients/conformance/run.sh "$TARGET/conformance"
}
