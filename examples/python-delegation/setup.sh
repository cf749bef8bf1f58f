#!/bin/sh
# setup.sh DIR: registers the agents, the service and the identity provider of story.py, and runs their
# workload agents until it is interrupted. CHANCERY_PROFILE names the profile of a development cluster.
set -eu
mkdir -p "${1:?usage: setup.sh DIRECTORY}"
CHANCERY_PROFILE=$(cd "${CHANCERY_PROFILE:?set it to the profile of a development cluster}" && pwd)
cd "$1"
ledger=https://ledger.example/v1

chancery owner add assistants
for agent in orchestrator researcher tool; do
    chancery agent key "./$agent"
    chancery agent register "$agent" --owner assistants --public-key "$agent/identity.pub" --grant "$ledger pay bearer"
done
chancery service key ./ledger
chancery service add story-ledger --audience "$ledger" --public-key ledger/identity.pub

# What an identity provider would supply: its JWKS, and Ann's ID token.
b64() { openssl base64 -A | tr '+/' '-_' | tr -d =; }
openssl genpkey -algorithm ed25519 -out provider.key
x=$(openssl pkey -in provider.key -pubout -outform DER | tail -c 32 | b64)
printf '{"keys": [{"kty": "OKP", "crv": "Ed25519", "x": "%s"}]}' "$x" >jwks.json
now=$(date +%s)
claims=$(printf '{"iss": "https://login.example.com", "aud": "assistant-app", "sub": "ann", "iat": %s, "exp": %s}' \
    "$now" $((now + 600)) | b64)
printf %s.%s "$(printf '{"alg": "EdDSA"}' | b64)" "$claims" >unsigned
echo "$(cat unsigned).$(openssl pkeyutl -sign -rawin -inkey provider.key -in unsigned | b64)" >ann.jwt

chancery grant-set put staff --grant "$ledger pay bearer"
chancery platform people company --issuer https://login.example.com --audience assistant-app \
    --people 'people/{sub} grant-set=staff agent=orchestrator' --key-set jwks.json

set --
trap 'kill "$@" 2>/dev/null; wait' INT TERM
for name in orchestrator researcher tool ledger; do
    chancery workload "./$name" --socket "$PWD/$name.sock" >"$name.log" 2>&1 &
    set -- "$@" $!
done
echo "The workload agents are running."
wait
