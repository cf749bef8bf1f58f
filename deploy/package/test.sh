#!/bin/sh
# `make package-test`: installs each package in a fresh Debian that has no compiler, and uses it
# there. It needs root: it creates a root file system with debootstrap, and enters it in new namespaces.
set -eu
packages=$(cd "$1" && pwd)
[ "$(id -u)" -eq 0 ] || { echo "package-test: this test creates a chroot: run it as root" >&2; exit 1; }
"$(dirname "$0")/../../tests/harness/scripts/need.sh" debootstrap:debootstrap ip:iproute2 skopeo:skopeo
cache=${CHANCERY_TEST_ROOT:-$packages/../debian.tar}
suite=$(. /etc/os-release && echo "$VERSION_CODENAME")
work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT

if [ ! -e "$cache" ]; then
    debootstrap --variant=minbase --include=ca-certificates "$suite" "$work/base" >/dev/null
    tar -C "$work/base" -cf "$cache.new" . && mv "$cache.new" "$cache"
    rm -rf "$work/base"
fi

# Runs a command in the Debian root file system, in its own network namespace.
within() {
    root=$1
    shift
    unshare --mount --pid --net --fork --mount-proc="$root/proc" sh -c '
        ip link set lo up 2>/dev/null || true
        mount --rbind /dev "$1/dev"
        exec chroot "$1" /usr/bin/env -i HOME=/root USER=root PATH=/usr/sbin:/usr/bin:/sbin:/bin sh -eu -c "$2"
    ' sh "$root" "$*"
}
fresh() {
    mkdir "$work/$1"
    tar -C "$work/$1" -xf "$cache"
    mkdir "$work/$1/packages"
    cp -R "$packages/." "$work/$1/packages/"
    printf '127.0.0.1 localhost node-1.example.org\n' >"$work/$1/etc/hosts"
    if within "$work/$1" 'command -v cc'; then
        echo "package-test: the root has a compiler" >&2
        exit 1
    fi
}
ok() { printf 'ok: %s\n' "$1"; }

# A script of a new user's first commands, to run against a serving node.
TOUR='
    eventually() {
        tries=0
        until "$@" >/dev/null 2>&1; do
            tries=$((tries + 1))
            [ $tries -lt 150 ] || { echo "timed out waiting for: $*" >&2; "$@"; cat /tmp/log >&2; exit 1; }
            sleep 0.2
        done
    }
    eventually chancery whoami
    chancery owner add payments >/dev/null
    chancery agent key $HOME/billing >/dev/null 2>&1
    chancery agent register "spiffe://$domain/billing" --owner payments \
        --public-key $HOME/billing/identity.pub --grant "https://ledger.example/* ledger:read" >/dev/null
    eventually chancery token mint --profile $HOME/billing --audience https://ledger.example/v1 \
        --scope ledger:read --out $HOME/token
    verify() {
        chancery token verify $HOME/token --audience https://ledger.example/v1 \
            --certificate $HOME/billing/identity.pem
    }
    verify >/dev/null
    chancery suspend agent "spiffe://$domain/billing" --reason "a test" >/dev/null
    if verify >/dev/null 2>&1; then echo "the token of a suspended agent was accepted" >&2; exit 1; fi
'

# ── The Debian package, from the repository, as apt installs it ──────────────
fresh debian
trust='[trusted=yes]'
[ ! -e "$packages/apt/chancery.gpg" ] || trust='[signed-by=/packages/apt/chancery.gpg]'
within "$work/debian" "
    rm -rf /etc/apt/sources.list /etc/apt/sources.list.d/*
    echo 'deb $trust file:/packages/apt stable main' >/etc/apt/sources.list.d/chancery.list
    apt-get update -q >/dev/null
    apt-get install -y -q --no-install-recommends chancery >/dev/null 2>&1 ||
        apt-get install -y -q --no-install-recommends chancery
    test \"\$(stat -c '%U %a' /var/lib/chancery)\" = 'chancery 700'
    id \"\$(sed -n 's/^User=//p' /usr/lib/systemd/system/chancery-workload.service)\" >/dev/null
    id \"\$(sed -n 's/^User=//p' /usr/lib/systemd/system/chancery-gateway.service)\" >/dev/null
    gzip -t /usr/share/man/man1/chancery.1.gz /usr/share/man/man8/chancery-found.8.gz
    test -s /usr/share/bash-completion/completions/chancery
"
ok "apt install chancery, from the repository"
within "$work/debian" '
    chancery-found example.org node-1.example.org >/dev/null
    setpriv --reuid=chancery --regid=chancery --init-groups \
        chancery serve --config /var/lib/chancery/node.toml >/tmp/log 2>&1 &
    export CHANCERY_PROFILE=$HOME/chancery/profile domain=example.org
    '"$TOUR"'
    unit=/usr/lib/systemd/system/chancery-renew.service
    eval "export $(sed -n "s/^Environment=//p" /etc/systemd/system/chancery-renew.service.d/found.conf)"
    sed -n "s/^Exec[A-Za-z]*=//p" $unit | sh -eu >/dev/null
    node=$!

    unit=/usr/lib/systemd/system/chancery-pool.service
    test -z "$(find /etc/systemd -name chancery-pool.service)"
    export CREDENTIALS_DIRECTORY=/tmp/credentials STATE_DIRECTORY=/tmp/replica
    export OPTIONS="--api-listen 127.0.0.1:7421 --peer-listen 127.0.0.1:7422 --admin-listen 127.0.0.1:7423"
    mkdir $CREDENTIALS_DIRECTORY $STATE_DIRECTORY
    echo >$CREDENTIALS_DIRECTORY/pool.toml
    chancery pool create machines --network 127.0.0.0/8 --max-size 1 --ca $HOME/chancery/ca \
        --secret $CREDENTIALS_DIRECTORY/pool.secret >/dev/null
    chown -R nobody $CREDENTIALS_DIRECTORY $STATE_DIRECTORY
    setpriv --reuid=nobody sh -c "exec $(sed -n "/^ExecStart=/{s///;N;p;}" $unit)" >>/tmp/log 2>&1 &
    eventually chancery whoami --endpoint node-1.example.org:7421 --timeout 1s
    kill $! && wait $!
    has_left() { chancery pool list --output json | grep -q "\"replicas\": 0"; }
    eventually has_left
    kill $node && wait $node
'
ok "one command founds a cluster, which mints, verifies, stops and runs the renewal"
ok "the pool's unit is not enabled, and its command joins and leaves"
within "$work/debian" '
    dpkg --purge chancery >/dev/null
    test -e /var/lib/chancery/admission.json
    ! command -v chancery >/dev/null
'
ok "a purge leaves the node its data"
within "$work/debian" '
    sed "s/ ssse3//" /proc/cpuinfo >/tmp/cpuinfo
    mount --bind /tmp/cpuinfo /proc/cpuinfo
    if apt-get install -y -q --no-install-recommends chancery >/tmp/log 2>&1; then exit 1; fi
    grep -q "this processor lacks ssse3. Use a machine" /tmp/log || { cat /tmp/log; exit 1; }
    ! command -v chancery >/dev/null
'
ok "a processor that is too old is named before anything is replaced"

# ── `chancery start`, from installation to a refused call ────────────────────
fresh short
within "$work/short" '
    apt-get install -y -q --no-install-recommends /packages/chancery_*.deb >/dev/null 2>&1
    chancery start >/dev/null
    tries=0
    until chancery whoami --timeout 1s >/dev/null 2>&1; do
        tries=$((tries + 1))
        [ $tries -lt 30 ] || { chancery whoami; cat /var/log/chancery.log; exit 1; }
        sleep 0.2
    done
    first=$(head -n 1 /var/log/chancery.log)
    chancery start
    test -n "$first" && test "$first" = "$(head -n 1 /var/log/chancery.log)"
    chancery allow billing "http://localhost:8000/mcp tools:call" >/dev/null 2>&1
    mkfifo /tmp/go
    chancery agent run billing -- sh -c "cp \$CHANCERY_TOKEN_FILE /tmp/token; cat /tmp/go" &
    until [ -s /tmp/token ]; do sleep 0.1; done
    verify() { chancery token verify /tmp/token --audience http://localhost:8000/mcp; }
    verify >/dev/null
    chancery stop billing >/dev/null 2>&1
    if verify >/dev/null 2>&1; then echo "a stopped agent is accepted" >&2; exit 1; fi
    echo >/tmp/go && wait $!
    kill "$(cat /run/chancery.pid)"
'
ok "apt install, start, allow, agent run, stop: a refused call"

# ── The tarball, and the first commands of the README ────────────────────────
fresh tarball
within "$work/tarball" '
    tar -C /opt -xzf /packages/chancery-*.tar.gz
    PATH=/opt/$(ls /opt)/bin:$PATH
    chancery dev "$HOME/cluster" >/tmp/log 2>&1 &
    export CHANCERY_PROFILE=$HOME/cluster/profile domain=dev.internal
    '"$TOUR"'
    kill -TERM $! && wait $!
'
ok "the tarball, and chancery dev"

# ── The image, run as its own user on a read-only file system ────────────────
image=$work/image
mkdir -p "$image/layout" "$image/root"
tar -C "$image/layout" -xf "$packages"/chancery-*-image.tar
skopeo inspect "oci-archive:$(ls "$packages"/chancery-*-image.tar)" >/dev/null
ok "skopeo reads the image"
grep -o '"blobs/sha256/[0-9a-f]*"' "$image/layout/manifest.json" | tr -d '"' | tail -n +2 |
    while read -r layer; do tar -C "$image/root" -xf "$image/layout/$layer"; done
mkdir -p "$image/root/dev" "$image/root/proc"
"$(dirname "$0")/image-test.sh" "$image/root"
ok "the image runs as its own user, on a root that it cannot write"
(cd "$packages" && sha256sum --quiet -c SHA256SUMS)
ok "the checksums"
