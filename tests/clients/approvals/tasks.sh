# shellcheck shell=bash

## Install the SDKs and tracers of the approvals suite
setup-approvals() {
    tests/clients/approvals/install.sh "$TARGET/approvals"
}

## Test SDK retries of calls that are approved late: ARGS='test_retries -k stripe'
suite-approvals() {
    need binary setup-approvals
    in_namespaces approvals "${@:-test_retries}"
}
