#!/bin/sh
# Runs story.py with what ../github/install.sh and ../agents/install.sh installed: run.sh GITHUB AGENTS [-k NAME]
#
# It runs in its own namespaces, with only loopback, a private /etc/hosts and a clean environment. All of its
# processes end with the PID namespace. PICTURES is the directory in which to save screenshots of the console.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
agents=$(cd "${2:?usage: run.sh GITHUB AGENTS [-k NAME]}" && pwd)
github=$(cd "$1" && pwd)
shift 2
binary=$(realpath "${CHANCERY_BIN:?CHANCERY_BIN must name the chancery binary}")
pictures=${PICTURES:+$(realpath "$PICTURES")}
isolated() { unshare --map-root-user --net --pid --mount-proc --kill-child "$@"; }

[ -x "$github/conda/bin/gh" ] || exec "$here/../../harness/scripts/skip.sh" 'story: micromamba is not installed'
isolated true || exec "$here/../../harness/scripts/skip.sh" 'story: user namespaces are not available'

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' INT TERM
cd "$work"
echo '127.0.0.1 localhost git.test github.com api.github.com uploads.github.com' >hosts
mkdir bin tmp
ln -s "$binary" bin/chancery
ln -s "$agents/conda/bin/node" "$agents/codex/node_modules/.bin/codex" bin
isolated env -i HOME="$work" TMPDIR="$work/tmp" LANG=C.UTF-8 PICTURES="$pictures" TOOLS="$agents" \
    TIMEOUT="${TIMEOUT:-180}" PYTHONPATH="$here/../github:$here/../agents" NODE_PATH="$github/js/node_modules" \
    PATH="$work/bin:$github/conda/bin:/usr/bin:/bin:/usr/sbin:/sbin" \
    GIT_TERMINAL_PROMPT=0 GH_REPO=acme/app GH_NO_UPDATE_NOTIFIER=1 GH_TELEMETRY=0 DO_NOT_TRACK=1 \
    sh -ec 'ip link set lo up; mount --bind hosts /etc/hosts; "$@"; exit' sh \
    python3 -B -W ignore "$here/story.py" "$@"
