#!/bin/sh
# Runs the agents that install.sh installed into DIR: run.sh DIR [RECIPE…] [--only SCENARIO…] [--isolate]
# Or runs tests of this directory: run.sh DIR test_network test_codex.Codex.test_readme
#
# They run in their own namespaces, with only loopback and a clean environment. All of their processes end with
# the PID namespace. TIMEOUT is the number of seconds to wait for each step. The tests run as root of their user
# namespace, or without capabilities as the user ID in AS_USER. PICTURE is where test_readme saves a screenshot.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
tools=$(cd "${1:?usage: run.sh DIR [RECIPE…] [--only SCENARIO…]}" && pwd)
shift
binary=$(realpath "${CHANCERY_BIN:?CHANCERY_BIN must name the chancery binary}")
isolated() { unshare --map-root-user --net --pid --mount-proc --kill-child "$@"; }

[ -x "$tools/conda/bin/node" ] || exec "$here/../../harness/scripts/skip.sh" 'agents: micromamba is not installed'
isolated true || exec "$here/../../harness/scripts/skip.sh" 'agents: user namespaces are not available'

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' INT TERM
cd "$work"
mkdir bin tmp
ln -s "$binary" bin/chancery
ln -s "$here/mcp_servers.py" bin/issues-mcp
ln -s "$(python3 -c 'import sys; print(sys.executable)')" bin/python3
ln -s "$tools/aider/bin/aider" "$tools/codex/node_modules/.bin/codex" "$tools/gemini/node_modules/.bin/gemini" \
    "$tools/opencode/bin/opencode" "$tools/conda/bin/node" "$tools/conda/bin/rg" bin
case ${1-} in
test_*) set -- env PYTHONPATH="$here" PICTURE="${PICTURE-}" python3 -W ignore -um unittest "$@" ;;
*) set -- python3 -u "$here/check.py" "$@" ;;
esac
[ -z "${AS_USER-}" ] || set -- unshare --map-user="$AS_USER" --map-group="$AS_USER" "$@"
# The shell stays as PID 1, to reap orphans.
isolated env -i HOME="$work" TMPDIR="$work/tmp" LANG=C.UTF-8 TOOLS="$tools" TIMEOUT="${TIMEOUT:-180}" \
    PYTHONPYCACHEPREFIX="$tools/cache/python" NODE_COMPILE_CACHE="$tools/cache/node" \
    PATH="$work/bin:$tools/python/bin:/usr/bin:/bin:/usr/sbin:/sbin" \
    sh -ec 'ip link set lo up; "$@"; exit' sh "$@"
