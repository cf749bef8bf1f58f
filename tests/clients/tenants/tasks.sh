# shellcheck shell=bash

## Test tenants, onward delegation, custom claims and cloud tokens with A2A, Keycloak, MinIO and Vault: ARGS=test_chain
suite-tenants() {
    need binary setup-interop
    tests/clients/tenants/install.sh "$TARGET/tenants"
    [ $# != 0 ] || set -- test_chain test_claims test_clouds
    in_namespaces tenants "$@"
}
