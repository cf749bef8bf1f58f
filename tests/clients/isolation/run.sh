#!/bin/sh
# Tests `agent run --isolate`: run.sh [ARGUMENTS OF unittest…]
#
# The tests get their own namespaces, with only loopback and their own resolver, users, SSH settings and /opt.
# Root runs them as an ordinary user, and some also as root. KILLS and SEED are for test_killed_runs.py.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
binary=$(realpath "${CHANCERY_BIN:?CHANCERY_BIN must name the chancery binary}")
skip=$here/../../harness/scripts/skip.sh
"$binary" doctor --isolation || exec "$skip" 'isolation: this machine does not allow it'
installed=$(realpath -m "${CARGO_TARGET_DIR:-$here/../../../target}/isolation")
lfs=$(PATH=$installed/lfs/usr/bin:$PATH && command -v git-lfs) || case $* in
'' | *test_differential*) "$skip" 'isolation: git-lfs is not installed' ;;
esac
[ -x "$installed/conda/bin/mise" ] || case $* in
'' | *test_toolchains* | *test_packages*) "$skip" 'isolation: the version and package managers are not installed' ;;
esac
[ -x "${RELEASED_BIN:-}" ] || case $* in
'' | *test_upgrade*) "$skip" 'isolation: RELEASED_BIN does not name the binary of the latest release' ;;
esac

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' INT TERM
chmod 755 "$work"
cd "$work"
mkdir bin tools
mkdir -m 1777 tmp
ln "$binary" bin/chancery 2>/dev/null || cp "$binary" bin/chancery
[ ! -x "${RELEASED_BIN:-}" ] || cp "$RELEASED_BIN" bin/chancery-released
[ -z "$lfs" ] || cp "$lfs" bin
# The ordinary user may be unable to read the sources.
cp -R "$here"/*.py "$here/../../harness/python/harness" "$here/../../../docs/getting-started/run.md" .
echo 'nameserver 127.0.0.1' >resolv.conf
echo 'hosts: files dns' >nsswitch.conf
# Point the registries' host names at 127.0.0.9, the mock server in registries.py.
printf '%s\n' '127.0.0.1 localhost' '127.0.0.9 packages.acme.test registry.npmjs.org pypi.org index.crates.io' >hosts
uid=$(id -u) gid=$(id -g)
[ "$uid" != 0 ] || uid=54321 gid=54321
# ssh finds the home directory here, not in $HOME.
{ echo "ada:x:$uid:$gid:Ada:$work/tmp/ada/home:/bin/sh" && grep -v "^[^:]*:[^:]*:$uid:" /etc/passwd; } >passwd
{ echo "ada:x:$gid:" && grep -v "^[^:]*:[^:]*:$gid:" /etc/group; } >group
mkdir -p ssh/ssh_config.d
echo 'Include /etc/ssh/ssh_config.d/*.conf' >ssh/ssh_config
printf 'Host git.test\nPort 2222\n' >ssh/ssh_config.d/site.conf
chmod -R go=rX ssh passwd group hosts

# shellcheck disable=SC2016 # The inner shell expands them.
in_namespaces() {
    "$here/../../harness/scripts/report-skips.sh" isolation \
        unshare ${mapping:+"$mapping"} --net --ipc --pid --mount-proc --kill-child \
        env -i --default-signal=INT,QUIT IN_TEST_NAMESPACES=1 TIMEOUT=60 LANG=C.UTF-8 TMPDIR="$work/tmp" \
        INSTALLED="$installed" TOOLS="$work/tools" MANAGERS="$work/tools/conda" \
        KILLS="${KILLS:-10}" SEED="${SEED:-1}" PATH="$work/bin:/usr/bin:/bin:/usr/sbin:/sbin" sh -ec '
            ip link set lo up
            echo 0 >/proc/sys/net/ipv4/ip_unprivileged_port_start
            for file in resolv.conf nsswitch.conf hosts passwd group; do mount --no-mtab --bind $file /etc/$file; done
            [ ! -d /etc/ssh ] || mount --no-mtab --bind ssh /etc/ssh
            [ ! -d "$INSTALLED" ] || mount --no-mtab --bind "$INSTALLED" tools
            mount --no-mtab -t tmpfs none /opt
            "$@"; exit' sh "$@"
}
# Only these depend on the user.
as_root=$([ $# -gt 0 ] || echo test_ordinary_use test_ways_out)
set -- python3 -B -m unittest "$@"
if [ "$(id -u)" = 0 ]; then
    mapping=
    # shellcheck disable=SC2086 # It is a list.
    case $* in
    # Root appears as another user inside, so test_differential does not apply to it. -k searches every module.
    *test_differential* | *'unittest -k'*) ;;
    *) in_namespaces "$@" $as_root ;;
    esac
    # Hide /root behind an empty tmpfs. Conda's Node.js reads a file in its original install location, which
    # may be under /root. It tolerates a missing file, but fails if the unprivileged user may not read the
    # file.
    in_namespaces sh -ec 'mount --no-mtab -t tmpfs none /root; exec "$@"' sh \
        setpriv --reuid="$uid" --regid="$gid" --clear-groups "$@"
else
    mapping=--map-root-user
    in_namespaces unshare --map-user="$uid" --map-group="$gid" "$@"
fi
