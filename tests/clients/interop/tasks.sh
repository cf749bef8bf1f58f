# shellcheck shell=bash

## Install the third-party programs that `make test-extended` needs
setup-interop() {
    tests/harness/scripts/need.sh tinyproxy:tinyproxy-bin
    tests/clients/interop/tools.sh "$TARGET/interop"
    crates/workload/tests/spiffe_and_envoy/tools.sh "$TARGET/interop/workload"
    tests/clients/gateway/install.sh "$TARGET/interop/gateway"
}
