#!/bin/sh
# Sets up three hosts, node-1 to node-3.example.org, and a fourth for the operator. Source this file from a
# script whose first argument is the chancery binary. It needs root on Linux.
#
# The calling script is re-executed in new namespaces, so everything is cleaned up however it exits.
set -eu
if [ -z "${CHANCERY_HOSTS:-}" ]; then
    [ "$(id -u)" -eq 0 ] || exec "$(dirname "$0")/../../tests/harness/scripts/skip.sh" "${0##*/}: network namespaces need root"
    chancery=$(command -v "${1:?give the chancery binary}")
    shift
    directory=$(mktemp -d)
    hosts=
    trap '[ -z "$hosts" ] || kill -KILL "$hosts" 2>/dev/null; rm -rf "$directory"' EXIT
    trap 'exit 130' INT
    trap 'exit 143' TERM
    # In the background, since a shell notices signals while it waits, but not while a command runs.
    CHANCERY_HOSTS=$directory unshare --mount --net --pid --fork --kill-child --mount-proc \
        "$0" "$(readlink -f "$chancery")" "$@" &
    hosts=$!
    code=0
    wait $hosts || code=$?
    hosts=
    exit $code
fi
chancery=$1
# shellcheck disable=SC2034 # for scripts that read files beside them
checks=$(cd "$(dirname "$0")" && pwd)
cd "$CHANCERY_HOSTS"

# ── The network: a switch, and a host at each of its ports ───────────────────
mount -t tmpfs tmpfs /run
touch hosts && mount --bind hosts /etc/hosts
ip link set lo up
ip link add switch type bridge && ip link set switch up

# Sets a host's address in the shared hosts file, which stands in for DNS. Every host sees the change at once.
name() {
    grep -v " $1\$" hosts >hosts.new || true
    echo "$2 $1" >>hosts.new
    cat hosts.new >hosts
}
host() {
    ip netns add "$1"
    ip link add "port-$1" type veth peer name eth0 netns "$1"
    ip link set "port-$1" master switch up
    ip -n "$1" link set lo up
    ip -n "$1" link set eth0 up
    ip -n "$1" addr add "$2/24" dev eth0
    name "$1.example.org" "$2"
}
move() {
    ip -n "$1" addr flush dev eth0
    ip -n "$1" addr add "$2/24" dev eth0
    name "$1.example.org" "$2"
}
on() {
    where=$1
    shift
    ip netns exec "$where" "$chancery" "$@"
}
quietly() { "$@" >said 2>&1 || { cat said ./*.log >&2; exit 1; }; }
eventually() {
    limit=$(($(date +%s) + 150))
    until "$@" >said 2>&1; do
        [ "$(date +%s)" -lt $limit ] || { echo "timed out waiting for: $*" >&2; cat said alerts.json ./*.log >&2; exit 1; }
        sleep 0.1
    done
}
ok() { printf 'ok: %s\n' "$1"; }
# set_ns FILE MILLISECONDS: writes the duration as 8 bytes of nanoseconds, for the libraries in tests/harness/preload.
set_ns() {
    left=$(($2 * 1000000))
    bytes=
    for _ in 1 2 3 4 5 6 7 8; do
        bytes="$bytes\\$(printf %03o $((left & 255)))"
        left=$((left >> 8))
    done
    # shellcheck disable=SC2059 # the bytes are the format
    printf "$bytes" 1<>"$1"
}

for n in 1 2 3; do host "node-$n" "10.11.0.$n"; done
host operator 10.11.0.100
export CHANCERY_PROFILE="$PWD/chancery-profile"

# ── The cluster ──────────────────────────────────────────────────────────────
# Starts a node. The calling script defines `node_environment NODE`, which prints the node's environment variables.
serve() {
    # shellcheck disable=SC2046 # one word for each variable
    ip netns exec "$1" env $(node_environment "$1") "$chancery" serve --config "$1/node.toml" >>"$1.log" 2>&1 &
    echo $! >"$1.pid"
}
is_fresh() {
    on operator node status --endpoint "$1.example.org:7411" --output json | grep -q '"fresh": true'
}
found_cluster() {
    for n in 1 2 3; do
        node=node-$n
        quietly on $node node request --dir $node --name $node --api $node.example.org:7411 --peer $node.example.org:7412
        if [ $n -eq 1 ]; then
            quietly on operator init --request $node/request.json --san $node.example.org --trust-domain example.org \
                --issuer-url https://chancery.example.org --operator alice
        else
            quietly on operator node add --request $node/request.json --san $node.example.org
        fi
        quietly on $node join --dir $node $node.admission.json
        serve $node
        eventually is_fresh $node
        [ $n -eq 1 ] || quietly on operator node promote $n
    done
    ok "three hosts, admitted by name"
}
