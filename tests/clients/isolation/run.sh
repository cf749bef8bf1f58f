#!/bin/sh
# Tests `agent run --isolate`: run.sh [ARGUMENTS OF unittest…]
#
# The tests get their own namespaces, with only loopback and their own resolver and /opt. Root runs them a second
# time as an ordinary user.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
binary=$(realpath "${CHANCERY_BIN:?CHANCERY_BIN must name the chancery binary}")
"$binary" doctor --isolation || exec "$here/../../harness/scripts/skip.sh" 'isolation: this machine does not allow it'

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' INT TERM
chmod 755 "$work"
cd "$work"
mkdir bin
mkdir -m 1777 tmp
ln "$binary" bin/chancery 2>/dev/null || cp "$binary" bin/chancery
# The ordinary user may be unable to read the sources.
cp -R "$here"/*.py "$here/../../harness/python/harness" .
echo 'nameserver 127.0.0.1' >resolv.conf
echo 'hosts: files dns' >nsswitch.conf

# shellcheck disable=SC2016 # The inner shell expands them.
in_namespaces() {
    unshare ${mapping:+"$mapping"} --net --ipc --pid --mount-proc --kill-child \
        env -i --default-signal=INT,QUIT IN_TEST_NAMESPACES=1 TIMEOUT=60 LANG=C.UTF-8 TMPDIR="$work/tmp" \
        PATH="$work/bin:/usr/bin:/bin:/usr/sbin:/sbin" sh -ec '
            ip link set lo up
            echo 0 >/proc/sys/net/ipv4/ip_unprivileged_port_start
            for file in resolv.conf nsswitch.conf; do mount --no-mtab --bind $file /etc/$file; done
            mount --no-mtab -t tmpfs none /opt
            "$@"; exit' sh "$@"
}
set -- python3 -B -m unittest "$@"
if [ "$(id -u)" = 0 ]; then
    mapping=
    in_namespaces "$@"
    in_namespaces setpriv --reuid=54321 --regid=54321 --clear-groups "$@"
else
    mapping=--map-root-user
    in_namespaces unshare --map-user="$(id -u)" --map-group="$(id -g)" "$@"
fi
