#!/bin/sh
# Tests the clients that docs/reference/compatible-clients.md lists, against a node that it starts on
# loopback. Install the clients first with `install.sh DIR`. CHANCERY_BIN names the binary of Chancery.
set -eu

here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/harness/scripts/suite.sh
. "$here/../../harness/scripts/suite.sh"
begin

# shellcheck disable=SC2046
set -- $(free_ports 6)
start_node "$@"
# FAPI allows only the issuer as an assertion's audience. That setting needs a restart.
stop
sed -i '1i assertions_for_endpoints = false' "$work/cluster/node/node.toml"
start_node "$@"

export RESOURCE="http://127.0.0.1:$4/mcp" AGENT=spiffe://dev.internal/client KEYS="$work/keys"
export CHANCERY_SOCKET="$work/endpoint.sock"
export PYTHONPATH="$here/../../../python/src"

mkdir "$KEYS"
make_key rsa -algorithm RSA -pkeyopt rsa_keygen_bits:2048
make_key ec -algorithm EC -pkeyopt ec_paramgen_curve:P-256
make_key ed25519 -algorithm ED25519
chancery owner add team
chancery agent register "$AGENT" --owner team --grant "$RESOURCE tools:call" \
    --public-key "$KEYS/rsa.pem" --public-key "$KEYS/ec.pem" --public-key "$KEYS/ed25519.pem"
for key in rsa ec ed25519; do chancery agent public-key "$KEYS/$key.pem"; done
chancery agent register cookbook --owner team --grant "$RESOURCE tools:call bearer"
chancery agent key "$work/caller"
chancery agent register caller --owner team --grant "$RESOURCE tools:call bearer" \
    --public-key "$work/caller/identity.pub"
chancery service key "$work/service"
chancery service add mcp --audience "$RESOURCE" --public-key "$work/service/identity.pub"

start endpoint "$CHANCERY_BIN" workload "$work/caller" "$work/service" --socket "$CHANCERY_SOCKET"
await endpoint test -S "$CHANCERY_SOCKET"
start server "$into/python/bin/python" "$here/mcp_server.py" "$4" "$RESOURCE"
start bare-server "$into/python/bin/python" "$here/mcp_server.py" "$5"
start guard node "$here/guard.mjs" "$6" "$5" "$RESOURCE"
guarded="http://127.0.0.1:$6/mcp"
await server answers "$RESOURCE"
await bare-server answers "http://127.0.0.1:$5/mcp"
await guard answers "$guarded"

# Programs print a line for each requirement that is met, and end at the first that is not.
program() {
    printf '%s\n' "$1"
    "$into/python/bin/python" "$here/$2" >"$work/output" 2>"$work/errors" || {
        failed=$((failed + 1))
        cat "$work/errors"
        echo '  FAILED'
    }
    passed=$((passed + $(wc -l <"$work/output")))
    sed 's/^/  /' "$work/output"
}
program 'FAPI 2.0 Security Profile, client_credentials' fapi2.py
program 'RFC 7520, the JOSE cookbook' jose_cookbook.py
program 'OCSF, Detection Findings' ocsf.py

suite() {
    node "$into/node_modules/@modelcontextprotocol/conformance/dist/index.js" "$@" \
        --output-dir "$work/results" >"$work/output" 2>&1
}
# The suite also runs optional scenarios, which it lists last. Only the required ones are checked.
demanded='
/^=== SUMMARY/ { summary = 1 }
/^Not scored/ { exempt = 1 }
summary && !exempt && /^(✓|✗) / { sub(":", "", $2); result[$2] = $1 }
exempt && /^  (✓|✗) / { delete result[$2] }
END { for (name in result) print result[name], name }
'
server() {
    echo "MCP $2, a server behind \`protect\` for $1"
    suite server --url "$3" --requirements "$2" || true
    awk "$demanded" "$work/output" | LC_ALL=C sort >"$work/scenarios"
    [ -s "$work/scenarios" ] || { cat "$work/output" >&2; exit 1; }
    passed=$((passed + $(grep -c ✓ "$work/scenarios" || true)))
    failed=$((failed + $(grep -c ✗ "$work/scenarios" || true)))
    sed 's/^/  /' "$work/scenarios"
    sed -n 's/^✗ //p' "$work/scenarios" | while read -r name; do
        grep -rh errorMessage "$work"/results/*"$name"* || true
    done
}
for revision in 2025-11-25 2026-07-28; do
    server Python "$revision" "$RESOURCE"
    server TypeScript "$revision" "$guarded"
done
echo "MCP, a client with \`Auth\`"
for scenario in initialize tools_call sse-retry request-metadata http-standard-headers \
    http-invalid-tool-headers; do
    if suite client --command "$into/python/bin/python $here/mcp_client.py" --scenario "$scenario" --timeout 60000; then
        passed=$((passed + 1))
        echo "  ✓ $scenario"
    else
        failed=$((failed + 1))
        cat "$work/output"
        echo "  ✗ $scenario"
    fi
done
verdict
