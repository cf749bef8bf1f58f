# shellcheck shell=bash

## Test the Python package
suite-python() {
    need binary
    with_binary python/check.sh "$TARGET/clients/python"
}
