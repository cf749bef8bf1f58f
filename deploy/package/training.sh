#!/bin/sh
# Three nodes under the load that a release is laid out for: tokens, checks, registrations.
#
#   training.sh CHANCERY COUNTS    COUNTS gets a file of counts from each node
set -eu
chancery=$1 counts=$2
here=$(cd "$(dirname "$0")/.." && pwd)
work=$(mktemp -d)
nodes=
stop() {
    [ -z "$nodes" ] || kill "$nodes" 2>/dev/null || true
    wait
    rm -rf "$work"
}
trap stop EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

# Ports that a cluster on this machine does not use.
LLVM_PROFILE_FILE=$counts/%p.profraw PORTS=${PORTS:-187} \
    "$here/three-nodes.sh" "$chancery" "$work/cluster" >"$work/log" 2>&1 &
nodes=$!
until grep -q 'Three nodes serve' "$work/log"; do
    kill -0 "$nodes" 2>/dev/null || { cat "$work/log" >&2; exit 1; }
    sleep 0.2
done

# The load generator counts too: agents and the local endpoint run the SDK of this binary.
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

# What a node counted is written when it stops: until then its file is empty.
kill "$nodes"
wait "$nodes" || true
nodes=
[ -n "$(find "$counts" -name '*.profraw')" ] && [ -z "$(find "$counts" -name '*.profraw' -empty)" ] || {
    echo "training: the nodes left no counts in $counts" >&2
    exit 1
}
