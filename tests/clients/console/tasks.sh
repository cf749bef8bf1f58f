# shellcheck shell=bash

## Install Chromium and its driver
setup-console() {
    tests/harness/scripts/need.sh chromium:chromium chromedriver:chromium-driver
}

## Test the web console in Chromium; PICTURES=docs/operations regenerates the screenshots
suite-console() {
    need binary setup-console
    CHANCERY_PICTURES=${PICTURES:+$PWD/$PICTURES} with_binary tests/harness/tiers/rust.py extended --test console::
}
