#!/bin/sh
# Tests operation rules with what `install.sh DIR` installed: run.sh DIR [benchmark | UNITTEST-OPTION…]
#
# It runs in its own namespaces, with only loopback, a private /etc/hosts and a clean environment. All of its
# processes end with the PID namespace.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
tools=$(cd "${1:?usage: run.sh DIR [benchmark | UNITTEST-OPTION…]}" && pwd)
shift
binary=$(realpath "${CHANCERY_BIN:?CHANCERY_BIN must name the chancery binary}")
isolated() { unshare --map-root-user --net --pid --mount-proc --kill-child "$@"; }

[ -x "$tools/conda/bin/minio" ] || exec "$here/../../harness/scripts/skip.sh" 'operations: micromamba is not installed'
isolated true || exec "$here/../../harness/scripts/skip.sh" 'operations: user namespaces are not available'

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' INT TERM
cd "$work"
echo '127.0.0.1 localhost web.test s3.test' >hosts
# The second user namespace is for nginx, which as root would change to a user that is not mapped.
isolated env -i HOME="$work" TMPDIR="$work" LANG=C.UTF-8 CHANCERY_BIN="$binary" \
    PYTHONPATH="$here/../differential" PYTHONPYCACHEPREFIX="$tools/pycache" AWS_EC2_METADATA_DISABLED=true \
    NODE_PATH="$tools/js/node_modules" PATH="$tools/conda/bin:$tools/conda/sbin:/usr/bin:/bin:/usr/sbin:/sbin" \
    sh -c 'ip link set lo up && mount --bind hosts /etc/hosts && exec "$@"' sh \
    unshare --map-user=1000 --map-group=1000 "$tools/python/bin/python" -u "$here/main.py" "$@"
