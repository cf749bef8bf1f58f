#!/bin/sh
# Tests OAuth accounts with what `make interop-tools` installed in DIR: run.sh DIR MODULE [UNITTEST-OPTION…]
#
# It runs in its own namespaces, with only loopback, a private /etc/hosts and a clean environment. All of its
# processes end with the PID namespace.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
tools=$(cd "${1:?usage: run.sh DIR MODULE [UNITTEST-OPTION…]}" && pwd)
shift
binary=$(realpath "${CHANCERY_BIN:?CHANCERY_BIN must name the chancery binary}")
isolated() { unshare --map-root-user --net --pid --mount-proc --kill-child "$@"; }

[ -x "$tools/gateway/conda/bin/node" ] || exec "$here/../../harness/scripts/skip.sh" 'accounts: micromamba is not installed'
isolated true || exec "$here/../../harness/scripts/skip.sh" 'accounts: user namespaces are not available'

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' INT TERM
cd "$work"
echo "127.0.0.1 localhost mcp.test sso.test $(uname -n)" >hosts
isolated env -i HOME="$work" TMPDIR="$work" LANG=C.UTF-8 CHANCERY_BIN="$binary" TOOLS="$tools" \
    DRILL_SECONDS="${DRILL_SECONDS:-600}" PYTHONPATH="$here" PYTHONDONTWRITEBYTECODE=1 \
    PATH="$work/bin:/usr/bin:/bin:/usr/sbin:/sbin" \
    sh -c 'ip link set lo up && mount --bind hosts /etc/hosts && exec "$@"' sh \
    "$tools/gateway/python/bin/python" -u -W ignore::ResourceWarning -m unittest -v "$@" || {
    tail -n 15 ./*.log
    exit 1
}
