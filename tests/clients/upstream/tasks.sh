# shellcheck shell=bash

## List what the newest vendor SDKs and schemas define that Chancery does not know yet: ARGS='openai github'
suite-upstream() {
    tests/clients/upstream/install.sh "$TARGET/upstream"
    export NODE_PATH=$TARGET/upstream/js/node_modules
    "$TARGET/upstream/python/bin/python" -B tests/clients/upstream/drift.py "$@"
    [ $# != 0 ] ||
        tests/harness/scripts/report-skips.sh upstream "$TARGET/upstream/python/bin/python" -B tests/clients/upstream/test_drift.py
}
