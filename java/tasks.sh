# shellcheck shell=bash

## Test the Java package
suite-java() {
    need binary
    with_binary java/check.sh "$TARGET/clients/java"
}
