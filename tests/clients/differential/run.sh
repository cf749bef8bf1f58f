#!/bin/sh
# Runs the differential test with what `install.sh DIR` installed: run.sh DIR [OPTION…]
#
# It runs in its own namespaces, with only loopback, a private /etc/hosts and a clean environment. All of its
# processes end with the PID namespace.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
tools=$(cd "${1:?usage: run.sh DIR [OPTION…]}" && pwd)
shift
binary=$(realpath "${CHANCERY_BIN:?CHANCERY_BIN must name the chancery binary}")
isolated() { unshare --map-root-user --net --pid --mount-proc --kill-child "$@"; }

[ -x "$tools/conda/bin/gitea" ] || exec "$here/../../harness/scripts/skip.sh" 'differential: micromamba is not installed'
isolated true || exec "$here/../../harness/scripts/skip.sh" 'differential: user namespaces are not available'

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' INT TERM
echo '127.0.0.1 localhost web.test git.test s3.test grpc.test' >"$work/hosts"
cd "$work"
# The second user namespace is for Gitea, which refuses to run as root.
isolated env -i HOME="$work" TMPDIR="$work" LANG=C.UTF-8 CHANCERY_BIN="$binary" \
    PYTHONPYCACHEPREFIX="$tools/pycache" AWS_EC2_METADATA_DISABLED=true \
    PATH="/usr/bin:/bin:$tools/conda/bin:$tools/conda/sbin:/usr/sbin:/sbin" \
    sh -c 'ip link set lo up && mount --bind hosts /etc/hosts && exec "$@"' sh \
    unshare --map-user=1000 --map-group=1000 "$tools/python/bin/python" -u "$here/compare.py" "$@"
