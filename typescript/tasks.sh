# shellcheck shell=bash

## Test the TypeScript package
suite-typescript() {
    need binary
    with_binary typescript/check.sh "$TARGET/clients/typescript"
}
