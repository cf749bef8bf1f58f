#!/bin/sh
# Runs the examples as their READMEs say, on other ports, with what `../oauth/install.sh DIR` installed. CHANCERY_BIN
# names the binary of Chancery. Those in examples/python, python-grpc and typescript run with the packages' tests.
# nginx and Envoy have to be on the PATH; without them, their examples are skipped.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/harness/scripts/suite.sh
. "$here/../../harness/scripts/suite.sh"
begin
configure_go

# Before the node starts: from then on, programs trust only the cluster's root.
cd "$work"
"$here/packages.sh" >packages.log 2>&1 || fail "the packages could not be installed: $(cat packages.log)"
"$here/npm-git.sh" >npm-git.log 2>&1 || fail "npm could not install from a Git URL: $(cat npm-git.log)"

# shellcheck disable=SC2046
set -- $(free_ports 7)
start_node "$@"
service="http://127.0.0.1:$4" ledger="http://localhost:$5" through_envoy="http://127.0.0.1:$7"
cp -R "$here/../../../examples" .
find examples -type f -exec sed -i "s/:7411/:$1/; s/127.0.0.1:8000/127.0.0.1:$4/; s/localhost:8080/localhost:$5/
    s/listen 8080/listen $5/; s/port_value: 8000 /port_value: $4 /; s/port_value: 8443 /port_value: $6 /
    s/port_value: 8001 /port_value: $7 /" {} +

# As in examples/README.md.
chancery owner add research
chancery agent key helper
chancery agent register helper --owner research --public-key helper/identity.pub --grant "$ledger ledger:read bearer"
chancery agent public-key helper/identity.pub
chancery service key ledger
chancery service add ledger --audience "$ledger" --public-key ledger/identity.pub

ln -s "$into/typescript-oauth4webapi/node_modules" examples/typescript-oauth4webapi/
(cd examples/go-oauth2 && go build -o "$work/go-oauth2" .)
# Checks that a service refuses unauthenticated callers, and serves each example agent.
agents_call() {
    run "$1, without a token" 401 curl --silent --output answer --write-out '%{http_code}\n' "$ledger/balance"
    run "$1, from Python" 42 "$into/python/bin/python" examples/python-authlib/agent.py
    run "$1, from TypeScript" 42 node examples/typescript-oauth4webapi/agent.ts
    run "$1, from Go" 42 ./go-oauth2
}

ln -s "$here/../../../java" .
java/example.sh . spring
start spring java -jar spring/ledger.jar --server.port="$5"
await spring answers "$ledger"
agents_call Spring
# spring_answers NAME STATUS OPTION…: calls the service with a token that is minted with these options.
spring_answers() {
    name=$1 status=$2
    shift 2
    token=$("$CHANCERY_BIN" token mint --profile helper --audience "$ledger" --scope ledger:read "$@")
    run "Spring, with $name" "$status" curl --silent --output answer --write-out '%{http_code}\n' \
        --oauth2-bearer "$token" "$ledger/balance"
}
spring_answers 'a bearer token' 200 --bearer
spring_answers 'a bound token' 401
spring_answers 'a tool-limited token' 403 --bearer --tool search

export KEYS="$work/keys"
mkdir -p keys pod/cluster
make_key platform -algorithm RSA -pkeyopt rsa_keygen_bits:2048
"$into/python/bin/python" -m ci >keys/platform.json
chancery platform kubernetes prod --issuer https://kubernetes.test --key-set keys/platform.json \
    --no-token-review --pods 'helper prod/helper'
"$CHANCERY_BIN" platform access --token-file "$work/pod/token/token" >pod/cluster/cluster.toml
run 'Spring, from a pod of Kubernetes' 42 "$into/python/bin/python" "$here/pod.py" pod "$ledger"
stop

mkdir files
printf 42 >files/balance
start service python3 -m http.server --bind 127.0.0.1 --directory files "$4"
await service answers "$service"
# endpoint NAME PROFILE…: starts a workload agent on NAME.sock.
endpoint() {
    name=$1
    shift
    start "$name" "$CHANCERY_BIN" workload "$@" --socket "$work/$name.sock"
    await "$name" test -S "$work/$name.sock"
}

if command -v nginx >/dev/null 2>&1; then
    endpoint ledger ledger
    sed -i "s|/run/chancery/workload.sock|$work/ledger.sock|" examples/nginx/ledger.conf
    cat >nginx.conf <<END
user $(id -un);
daemon off;
pid $work/nginx.pid;
events {}
http {
    access_log off;
    client_body_temp_path $work/body;
    proxy_temp_path $work/proxied;
    fastcgi_temp_path $work/fastcgi;
    uwsgi_temp_path $work/uwsgi;
    scgi_temp_path $work/scgi;
    include $work/examples/nginx/ledger.conf;
}
END
    start nginx nginx -e stderr -c "$work/nginx.conf"
    await nginx answers "$ledger"
    agents_call nginx
else
    skip nginx
fi

# As in examples/envoy/README.md: the machine of a service, and that of an agent.
chancery agent key server
chancery agent register ledger --owner research --public-key server/identity.pub
chancery service key checker
chancery service add checker --audience https://ledger.example/v1 --public-key checker/identity.pub
chancery agent key billing
chancery agent register billing --owner research --public-key billing/identity.pub \
    --grant 'https://ledger.example/v1 ledger:read bearer'
endpoint service server checker
endpoint agent billing

(cd examples/go-spiffe && go build -o "$work/go-spiffe" .)
run go-spiffe spiffe://dev.internal/billing env SPIFFE_ENDPOINT_SOCKET="unix://$work/agent.sock" ./go-spiffe

# As in docs/guides/mint-over-grpc.md and check-revocations.md.
cp -R "$here/../../../go" .
go build -C examples/go-grpc -o bin/ ./...
examples/go-grpc/bin/mint --profile billing >bound.token
run 'Go over gRPC' ledger:read "$CHANCERY_BIN" token verify bound.token --audience https://ledger.example/v1 \
    --certificate billing/identity.pem
run 'Go over gRPC, following revocations' 'the examples work' python3 "$here/../../../python/tests/grpc_examples.py" \
    examples/go-grpc/bin/mint examples/go-grpc/bin/watch
run 'Go over gRPC, failing closed' '^ok' "$here/../../harness/scripts/report-skips.sh" examples \
    go test -C examples/go-grpc -v -vet=off ./watch
run 'validation vectors' 'vectors pass' "$into/python/bin/python" examples/python-verifier/check_vectors.py \
    "$here/../../../docs/reference/validation-vectors.json"
polled() {
    run "polling, $1" "^$1" "$into/python/bin/python" examples/python-verifier/poll.py \
        "$ISSUER" checker "$ISSUER" https://ledger.example/v1 "$2"
}
chancery owner add polling
chancery agent key polled
chancery agent register polled --owner polling --public-key polled/identity.pub \
    --grant 'https://ledger.example/v1 ledger:read bearer'
chancery token mint --profile polled --audience https://ledger.example/v1 --scope ledger:read \
    --bearer --out bearer.token
polled VALID bearer.token
polled PROOF_MISSING bound.token
chancery suspend owner polling --reason 'a test'
polled OWNER_REVOKED bearer.token

if command -v envoy >/dev/null 2>&1; then
    for side in service agent; do
        sed -i "s|/run/chancery/workload.sock|$work/$side.sock|" "examples/envoy/$side.yaml"
        start "envoy-$side" envoy --use-dynamic-base-id --concurrency 1 --log-level warning \
            -c "examples/envoy/$side.yaml"
    done
    # The agent's Envoy answers 503 until both Envoys have their certificates.
    passes() { [ "$(curl --silent --output answer --write-out '%{http_code}' "$through_envoy/balance")" = 401 ]; }
    await envoy-agent passes
    answer=$(curl --silent --unix-socket agent.sock 'http://localhost/token?resource=https://ledger.example/v1')
    token=$(printf %s "$answer" | python3 -c 'import json, sys; print(json.load(sys.stdin)["access_token"])')
    run 'Envoy on both sides' 42 curl --silent --header "Authorization: Bearer $token" "$through_envoy/balance"
else
    skip Envoy
fi
verdict
