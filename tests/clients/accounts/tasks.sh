# shellcheck shell=bash

## Test OAuth accounts with the official MCP SDKs: ARGS='-k storm'
suite-accounts() {
    need binary setup-interop
    in_namespaces accounts scenarios "$@"
}

## Test sign-ins and `connection test` at mocks of hosted providers
suite-providers-quick() {
    need binary setup-interop
    in_namespaces accounts test_providers
    in_namespaces accounts test_first_call
}

## Run providers-quick, then test an account at Keycloak
suite-providers() {
    need suite-providers-quick
    in_namespaces accounts test_keycloak
}

## Test people's logins and runs at Keycloak, and at mocks of Dex, Entra ID, Okta, Auth0 and Google: ARGS='-k okta'
suite-logins() {
    need binary setup-interop
    in_namespaces accounts test_logins "$@"
}

## Kill a gateway at each step of refreshing an OAuth account
drill-refresh-kills() {
    need binary setup-interop
    in_namespaces accounts kills
}

## Share an account at Keycloak among 100 callers, with leader kills and gateway restarts: DRILL_SECONDS=600
drill-keycloak() {
    need binary setup-interop
    in_namespaces accounts keycloak
}

## Offboard three of five people at Keycloak while their agents run; DRILL_SECONDS=600 is the grace period
drill-people() {
    need binary setup-interop
    in_namespaces accounts people
}
