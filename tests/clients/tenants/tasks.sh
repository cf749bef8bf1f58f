# shellcheck shell=bash

## Test tenants, onward delegation, custom claims and cloud tokens with A2A, Keycloak, MinIO, Vault and release 0.11.0: ARGS=test_chain
suite-tenants() {
    need binary released setup-interop
    tests/clients/tenants/install.sh "$TARGET/tenants"
    [ $# != 0 ] || set -- test_chain test_claims test_clouds test_released
    RELEASED_BIN=$CHANCERY_RELEASED/5d12a0da/chancery in_namespaces tenants "$@"
}
