#!/bin/sh
# Sets up three named hosts as in docs/operations/add-nodes.md, and a fourth for the operator. Changes the IP
# address of one host, once while its node runs and once while it is down. The cluster must keep serving, and the node
# must reconnect without help.
#
#   deploy/check/three-hosts.sh CHANCERY
set -eu
# shellcheck source=deploy/check/hosts.sh
. "$(dirname "$0")/hosts.sh"
node_environment() { :; }
found_cluster

# ── Change a host's IP address ───────────────────────────────────────────────
quietly on operator owner add payments
quietly on operator agent key billing
quietly on operator agent register billing --owner payments --public-key billing/identity.pub \
    --grant 'https://ledger.example ledger:read'

# Mints tokens in a loop until the file `enough` exists.
mint() {
    while [ ! -e enough ]; do
        on operator token mint --profile billing --audience https://ledger.example --scope ledger:read \
            >/dev/null 2>>failed.log || echo failed >>failures
        echo offered >>mints
    done
}
mint &
minting=$!

# Makes a registry change, and checks that it reaches every node.
changes=0
all_follow() {
    changes=$((changes + 1))
    quietly on operator owner add "owner-$changes" --output json
    token=$(sed -n 's/.*"consistency_token": "\(.*\)".*/\1/p' said)
    for n in 1 2 3; do
        eventually on operator node list --endpoint "node-$n.example.org:7411" --at-least-as-fresh "$token"
    done
}

leader=node-$(on operator node status --output json | sed -n 's/.*"leader": \([0-9]*\).*/\1/p' | head -n 1)
move "$leader" 10.11.0.11
all_follow
ok "the leader got another address while it ran"

kill "$(cat node-2.pid)"
wait "$(cat node-2.pid)"
move node-2 10.11.0.12
serve node-2
all_follow
ok "a node started again at another address"

touch enough
wait $minting
[ ! -e failures ] || { cat failed.log >&2; exit 1; }
ok "$(wc -l <mints) mints were offered meanwhile, and none failed"
