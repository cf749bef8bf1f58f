#!/bin/sh
# Runs chancery from an unpacked image, as a container engine would: image-test.sh ROOT
set -eu
root=$1
unshare --mount --pid --net --fork sh -eu -c '
    ip link set lo up 2>/dev/null || true
    mount --bind "$1" "$1"
    mount -t proc proc "$1/proc"
    mount --rbind /dev "$1/dev"
    volume=$(mktemp -d)
    chown 7411:7411 "$volume" && chmod 0700 "$volume"
    mount --bind "$volume" "$1/var/lib/chancery"
    mount -t tmpfs tmpfs "$1/tmp"
    mount -o remount,bind,ro "$1"
    as_user() { chroot --userspec=7411:7411 "$root" /usr/bin/chancery "$@"; }
    root=$1
    chroot --userspec=7411:7411 "$root" /usr/bin/chancery dev /var/lib/chancery/cluster \
        >/dev/null 2>"$volume/log" &
    export CHANCERY_PROFILE=/var/lib/chancery/cluster/profile
    tries=0
    until as_user whoami >/dev/null 2>&1; do
        tries=$((tries + 1))
        [ $tries -lt 100 ] || { cat "$volume/log" >&2; exit 1; }
        sleep 0.2
    done
    as_user owner add payments >/dev/null
    kill -TERM $!
    wait $!
    rm -rf "$volume"
' sh "$root"
