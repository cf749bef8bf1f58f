#!/bin/sh
# The training run for profile-guided optimization: three nodes serve mints, checks and registrations.
# Code that never runs here is optimized for size instead of speed. Needs curl and OpenSSL 3.
#
#   training.sh CHANCERY COUNTS    COUNTS gets a file of counts from each node
set -eu
chancery=$1 counts=$2
work=$(mktemp -d)
stop() {
    "$chancery" dev --stop "$work/cluster" >/dev/null 2>&1 || true
    rm -rf "$work"
}
trap stop EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

# Ports that a cluster on this machine does not use.
ports=${PORTS:-187}
LLVM_PROFILE_FILE=$counts/%p.profraw "$chancery" dev --detach --nodes 3 "$work/cluster" \
    --api-port "${ports}11" --peer-port "${ports}12" --admin-port "${ports}13" >"$work/log" 2>&1 ||
    { cat "$work/log" >&2; exit 1; }

# Profile the load generator too, because `agent run` and the workload agent use the same SDK code.
export LLVM_PROFILE_FILE="$counts/client-%m.profraw" CHANCERY_PROFILE="$work/cluster/profile"
bench() { "$chancery" bench "$@" --warm-up 1s --output json >/dev/null; }
bench mint --for 15s
bench mint --stream --in-flight 64 --for 10s
bench fleet --agents 500 --for 3s
bench nothing --for 3s
bench check --for 10s
bench check --new --for 3s
bench verify --for 5s
bench check --batch 1 --facts --in-flight 64 --for 5s
bench register --for 10s
bench register --batch 64 --for 5s
bench suspend --for 5s
"$chancery" audience put https://bench.example/orders --algorithm ES256 >/dev/null
bench mint --for 5s

# Exercise the requests that the load generator does not send.
audience=https://bench.example/orders agent=$work/agent
quietly() { "$chancery" "$@" >"$work/said" 2>&1 || { cat "$work/said" >&2; exit 1; }; }
quietly owner add training
quietly agent key "$agent"
quietly agent register training --owner training --public-key "$agent/identity.pub" --rate 0 \
    --grant "$audience orders:read bearer"
post() {
    curl --silent --show-error --fail --fail-early --noproxy '*' \
        --cacert "$CHANCERY_PROFILE/root.pem" "$@" >/dev/null
}
form="grant_type=client_credentials&resource=$audience&scope=orders:read"
for version in --http1.1 --http2; do
    post "$version" --cert "$agent/identity.pem" --key "$agent/identity.key" --data "$form" \
        "https://127.0.0.1:${ports}11/oauth/token#[1-25000]"
done

# OAuth clients that authenticate with `private_key_jwt`. Each node accepts an assertion only once.
base64url() { openssl base64 -A | tr -d = | tr '+/' '-_'; }
openssl genpkey -algorithm ed25519 -out "$work/asserting.key"
openssl pkey -in "$work/asserting.key" -pubout -out "$work/asserting.pub"
quietly agent register asserting --owner training --public-key "$work/asserting.pub" --rate 0 \
    --grant "$audience orders:read bearer"
quietly agent public-key "$work/asserting.pub"
header=$(printf '{"alg":"EdDSA"}' | base64url)
form="$form&client_assertion_type=urn:ietf:params:oauth:client-assertion-type:jwt-bearer"
for number in $(seq 1000); do
    now=$(date +%s)
    claims=$(printf '{"iss":"asserting","sub":"asserting","aud":"%s","iat":%d,"exp":%d,"jti":"%d"}' \
        "https://127.0.0.1:${ports}11" "$now" $((now + 60)) "$number" | base64url)
    printf '%s.%s' "$header" "$claims" >"$work/signed"
    signature=$(openssl pkeyutl -sign -rawin -inkey "$work/asserting.key" -in "$work/signed" | base64url)
    post --http1.1 --data "$form&client_assertion=$header.$claims.$signature" \
        "https://127.0.0.1:$ports{1,2,3}1/oauth/token"
done

quietly workload-root renew --ca "$work/cluster/ca"
mint() { quietly token mint --profile "$agent" --audience "$audience" --scope orders:read --bearer "$@"; }
for round in $(seq 15); do
    mint --may-act training --out "$work/$round.token"
    quietly token exchange "$work/$round.token" --profile "$agent"
    mint --once --request GET "$audience" --out "$work/$round.once"
    quietly token redeem "$work/$round.once" --audience "$audience" --request GET "$audience"
    quietly certificate issue "$work/$round.certificate" --profile "$agent"
done

# A node writes its profile only when it exits.
quietly dev --stop "$work/cluster"
[ -n "$(find "$counts" -name '*.profraw')" ] && [ -z "$(find "$counts" -name '*.profraw' -empty)" ] || {
    echo "training: the nodes left no counts in $counts" >&2
    exit 1
}
