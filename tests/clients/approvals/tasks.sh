# shellcheck shell=bash

## Install the SDKs and tracers of the approvals suite
setup-approvals() {
    tests/clients/approvals/install.sh "$TARGET/approvals"
}

## Test SDK retries of calls that are approved late, and people's runs across an upgrade: ARGS='test_retries -k stripe'
suite-approvals() {
    need binary released setup-approvals
    # The upgrade test must start from a release that does not bind people's names to their accounts at the
    # identity provider. That binding exists from 0.11.0 on, so use 0.10.1.
    export RELEASED_BIN=$CHANCERY_RELEASED/eabbfc65/chancery
    in_namespaces approvals "${@:-test_retries}"
    [ $# != 0 ] || in_namespaces approvals test_upgrade
}
