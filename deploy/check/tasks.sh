# shellcheck shell=bash

## Check that the package build refuses a binary that needs an undeclared library
check-package-libraries() {
    command -v dpkg-query >/dev/null || skip "the packages' libraries: this is not a Debian system"
    deploy/package/check-libraries-test.sh
}

## Install the tools that validate the deployment and monitoring files
setup-deploy() {
    deploy/check/tools.sh "$TARGET/deploy"
}

## Validate the deployment and monitoring files, and test them on real nodes
suite-deploy-files() {
    need binary setup-deploy
    deploy/check/check.sh "$TARGET/deploy" "$TESTED"
}

## Run the deploy-files suite, then test faults, alerts and overload on three hosts (needs root and an idle machine)
suite-deploy-check() {
    need suite-deploy-files
    deploy/check/three-hosts.sh "$TESTED"
    deploy/check/night.sh "$TESTED" "$TARGET/deploy"
    deploy/check/overload.sh "$TESTED"
}

## Step the clocks past day 400 with only the packaged renewal, and check that agents still work (needs root)
drill-expiry() {
    need binary install-test-tools
    deploy/check/expiry.sh "$TESTED"
}
