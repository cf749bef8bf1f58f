#!/bin/sh
# `make drill NAME=pools`: runs one part of the drill against the binary CHANCERY_BIN.
#
#   run.sh TOOLS churn [ROUNDS [REPLICAS]]      replicas join, leave and die behind HAProxy
#   run.sh TOOLS procedures RELEASED_BINARY     an upgrade, a rollback, a new root and a restore
#   run.sh TOOLS startup [AGENTS [STARTS]]      the time from a replica's start to its first mint
#
# The drill has its own namespaces, with only loopback. TOOLS/logs keeps the logs of the last run.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
root=$here/../../..
tools=$(realpath -m "${1:?usage: run.sh TOOLS churn|procedures|startup [ARGUMENT…]}")
part=${2:?name a part: churn, procedures or startup}
shift 2
isolated() { unshare --map-root-user --net --pid --mount-proc --kill-child "$@"; }
isolated true || exec "$root/tests/harness/scripts/skip.sh" 'drill-pools: user namespaces are not available'
"$root/tests/harness/scripts/install.sh" pip "$tools/python" -r "$here/requirements.txt"
"$root/tests/clients/interop/balancers.sh" "$tools"

work=$(mktemp -d)
finish() {
    rm -rf "$tools/logs"
    mkdir "$tools/logs"
    find "$work" -maxdepth 1 -name '*.log' -exec mv {} "$tools/logs" \;
    rm -rf "$work"
}
trap finish EXIT
trap 'exit 1' INT TERM
mkdir "$work/bin"
ln -s "$(realpath "${CHANCERY_BIN:?CHANCERY_BIN must name the chancery binary}")" "$work/bin/chancery"
cd "$work"
echo '127.0.0.1 localhost' >hosts
echo 'nameserver 127.0.0.53' >resolv.conf
# The shell stays as PID 1, to reap orphans.
isolated env -i HOME="$work" LANG=C.UTF-8 TOOLS="$tools" TIMEOUT="${TIMEOUT:-120}" GRPC_VERBOSITY=none \
    PYTHONPATH="$root/tests/harness/python:$root/python/src" PYTHONUNBUFFERED=1 PYTHONPYCACHEPREFIX="$tools/cache" \
    PATH="$work/bin:/usr/bin:/bin:/usr/sbin:/sbin" sh -ec '
        ip link set lo up
        for file in hosts resolv.conf; do mount --bind $file /etc/$file; done
        "$@"
        exit' sh "$tools/python/bin/python" "$here/$part.py" "$@" || {
    echo "The logs are in $tools/logs." >&2
    exit 1
}
