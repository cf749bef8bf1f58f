#!/bin/sh
# Tests rules on GitHub operations with what `install.sh DIR` installed: run.sh DIR [UNITTEST-OPTION…]
#
# It runs in its own namespaces, with only loopback, a private /etc/hosts and a clean environment. All of its
# processes end with the PID namespace. PUSH_MIB sets the size of the large push.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
tools=$(cd "${1:?usage: run.sh DIR [UNITTEST-OPTION…]}" && pwd)
shift
binary=$(realpath "${CHANCERY_BIN:?CHANCERY_BIN must name the chancery binary}")
isolated() { unshare --map-root-user --net --pid --mount-proc --kill-child "$@"; }

[ -x "$tools/conda/bin/gh" ] || exec "$here/../../harness/scripts/skip.sh" 'github: micromamba is not installed'
isolated true || exec "$here/../../harness/scripts/skip.sh" 'github: user namespaces are not available'

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' INT TERM
cd "$work"
echo '127.0.0.1 localhost git.test github.com api.github.com uploads.github.com' >hosts
mkdir bin
ln -s "$binary" bin/chancery
ln -s "$(command -v node)" bin/node
isolated env -i HOME="$work" TMPDIR="$work" LANG=C.UTF-8 PUSH_MIB="${PUSH_MIB:-4}" \
    NODE_PATH="$tools/js/node_modules" PATH="$work/bin:$tools/conda/bin:/usr/bin:/bin:/usr/sbin:/sbin" \
    GIT_TERMINAL_PROMPT=0 GH_REPO=acme/app GH_NO_UPDATE_NOTIFIER=1 GH_TELEMETRY=0 DO_NOT_TRACK=1 \
    sh -c 'ip link set lo up && mount --bind hosts /etc/hosts && exec "$@"' sh \
    python3 -B "$here/scenarios.py" "$@"
