#!/bin/sh
# Installs programs that share no code with Chancery into the directory $1, for the tests that call
# them, in fixed versions:
# - grpcurl (Go), grpcio and a validator of OpenAPI (Python), for `tests/e2e/interop/unrelated_clients.rs`;
# - TLS peers in Go and Java, nginx, and the linters zlint and pkilint, for
#   `tests/e2e/certificates`;
# - an OpenID Connect issuer (JavaScript), for `tests/e2e/identity_providers.rs` and `interop/sign_ins.rs`;
# - HAProxy and nginx, for `tests/e2e/interop/balancers.rs`;
# - Keycloak, for `tests/e2e/interop/sign_ins.rs`;
# - a Kubernetes API server and etcd, for `tests/e2e/interop/kubernetes.rs`, which is skipped without micromamba;
# - SoftHSM, for `tests/e2e/private_keys.rs`;
# - PyJWT, for `tests/e2e/interop/status_lists.rs`.
set -eu

GRPCURL=v1.8.9
GRPCIO=1.86.1
ZLINT=v3.7.3
PKILINT=0.13.3
OPENAPI=0.9.0
PYJWT=2.16.0
KEYCLOAK=26.4.2
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/harness/scripts/suite.sh
. "$here/../../harness/scripts/suite.sh"
need curl:curl javac:default-jdk-headless jq:jq mvn:maven npm:npm pg_ctlcluster:postgresql unzip:unzip
! command -v micromamba >/dev/null 2>&1 || "$install" conda "$into/kube-apiserver" kubernetes-server=1.34.3 etcd=3.4.16
"$install" npm "$into/issuer" "$here/package.json"
cp "$here/issuer.mjs" "$into/issuer/"
once "$0" "$here"/balancers.sh "$here"/keycloak-realm.json "$here"/tls-peer/*

printf 'interop: installing grpcurl, grpcio, zlint, pkilint, nginx, TLS peers and Keycloak into %s\n' "$into"
install_python "grpcio==$GRPCIO" "grpcio-tools==$GRPCIO" "pkilint==$PKILINT" \
    "openapi-spec-validator==$OPENAPI" "pyjwt[crypto]==$PYJWT"
configure_go
export GOBIN="$into" GOTOOLCHAIN=local
go install "github.com/fullstorydev/grpcurl/cmd/grpcurl@$GRPCURL"
go install "github.com/zmap/zlint/v3/cmd/zlint@$ZLINT"
(cd "$here/tls-peer" && test -z "$(gofmt -l .)" && go vet . && go build -o "$into/tls-peer" .)
javac -Xlint:all -Werror -d "$into/java" "$here/tls-peer/TlsPeer.java"
(
    cd "$into"
    mvn --quiet --batch-mode dependency:copy -DoutputDirectory=. \
        "-Dartifact=org.keycloak:keycloak-quarkus-dist:$KEYCLOAK:zip"
    rm -rf keycloak "keycloak-$KEYCLOAK"
    unzip -q "keycloak-quarkus-dist-$KEYCLOAK.zip"
    rm "keycloak-quarkus-dist-$KEYCLOAK.zip"
    mv "keycloak-$KEYCLOAK" keycloak
    mkdir -p keycloak/data/import
    cp "$here/keycloak-realm.json" keycloak/data/import/acme-realm.json
    JAVA_OPTS_APPEND=-XX:TieredStopAtLevel=1 keycloak/bin/kc.sh build --db dev-mem >/dev/null
)

if command -v apt-get >/dev/null 2>&1; then
    "$here/balancers.sh" "$into"
    command -v softhsm2-util >/dev/null 2>&1 || "$install" deb "$into/softhsm" softhsm2 libsofthsm2
fi
: >"$stamp"
