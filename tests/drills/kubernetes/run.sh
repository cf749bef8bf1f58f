#!/bin/sh
# `make drill NAME=kubernetes`: starts a one-machine Kubernetes cluster, runs scenario.sh in it, and removes the cluster.
#
#   tests/drills/kubernetes/run.sh CACHE [COMMAND…]     COMMAND runs instead of the scenario; try `bash`
#
# CACHE keeps the downloaded programs, and the logs of the last run in `logs`. CHANCERY_BIN is the binary to test, and
# CHANCERY_RELEASED has the released binaries. The cluster has its own network, mount, PID and cgroup namespaces, so it
# changes no setting of the machine and has no route out of it. It needs root and cgroup v1.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
[ "$(id -u)" -eq 0 ] || exec "$here/../../harness/scripts/skip.sh" "kubernetes: the kubelet needs root"
[ -d /sys/fs/cgroup/memory ] || exec "$here/../../harness/scripts/skip.sh" "kubernetes: the test cluster needs cgroup v1"
mkdir -p "$1"
cache=$(cd "$1" && pwd)
shift
[ $# -gt 0 ] || set -- "$here/scenario.sh"
CHANCERY_BIN=$(readlink -f "${CHANCERY_BIN:?}")
"$here/tools.sh" "$cache"

state=$(mktemp -d "$cache/state.XXXXXX")
cgroups=
cluster=
remove() {
    # Killing the namespace's PID 1 kills all of its processes.
    [ -z "$cluster" ] || kill -KILL "$cluster" 2>/dev/null || true
    for cgroup in $cgroups; do
        tries=0
        until find "$cgroup" -depth -type d -exec rmdir {} + 2>/dev/null || [ $((tries += 1)) -eq 60 ]; do sleep 1; done
    done
    rm -rf "$cache/logs"
    mv "$state/log" "$cache/logs" || true
    rm -rf "$state"
}
trap remove EXIT
trap 'exit 130' INT
trap 'exit 143' HUP TERM

# The cluster's cgroups are below those of this process. Its cgroup namespace shows them as the root.
while IFS=: read -r _ controllers path; do
    controllers=${controllers#name=}
    parent=/sys/fs/cgroup/${controllers:-unified}$path
    [ -d "$parent" ] || continue
    cgroup=$parent/chancery-${state##*.}
    mkdir "$cgroup"
    cgroups="$cgroups $cgroup"
    if [ "$controllers" = cpuset ]; then
        cat "$parent/cpuset.cpus" >"$cgroup/cpuset.cpus"
        cat "$parent/cpuset.mems" >"$cgroup/cpuset.mems"
    fi
done </proc/self/cgroup

exec 3<&0
# shellcheck disable=SC2016 # the variables are those of the inner shell
CGROUPS=$cgroups sh -euc 'for cgroup in $CGROUPS; do echo $$ >"$cgroup/cgroup.procs"; done; exec "$@"' sh \
    unshare --net --mount --uts --ipc --cgroup --pid --fork --kill-child --mount-proc \
    "$here/cluster.sh" "$cache" "$state" "$@" <&3 &
cluster=$!
status=0
wait $cluster || status=$?
cluster=
exit $status
