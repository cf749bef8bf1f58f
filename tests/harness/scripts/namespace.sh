#!/bin/sh
# Runs a suite of tests/clients against the binary CHANCERY_BIN: namespace.sh SUITE [ARGUMENT…]
#
# The suite gets its own namespaces, with only loopback, a private /etc/hosts, a clean environment and an empty
# working directory. All of its processes end with the PID namespace. It runs as root of its user namespace, or
# without capabilities as the user ID in AS_USER. TIMEOUT is the number of seconds that it waits for a condition.
set -eu
suite=${1:?usage: namespace.sh SUITE [ARGUMENT…]}
shift
tests=$(cd "$(dirname "$0")/../.." && pwd)
here=$tests/clients/$suite
target=$(realpath -m "${CARGO_TARGET_DIR:-$tests/../target}")
binary=$(realpath "${CHANCERY_BIN:?CHANCERY_BIN must name the chancery binary}")
pictures=${PICTURES:+$(realpath "$PICTURES")}
user=${AS_USER-}
# What root of the user namespace does before the suite starts.
prepare=true

skip() {
    "$tests/harness/scripts/skip.sh" "$suite: $1"
    exit
}
isolated() {
    "$tests/harness/scripts/report-skips.sh" "$suite" unshare --map-root-user --net --pid --mount-proc --kill-child "$@"
}
isolated true || skip 'user namespaces are not available'

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' INT TERM
mkdir "$work/bin" "$work/tmp"
ln -s "$binary" "$work/bin/chancery"
echo "127.0.0.1 localhost git.test grpc.test mcp.test s3.test sso.test web.test $(uname -n)" >"$work/hosts"

# programs DIRECTORY NAME…: puts programs from conda-forge on the suite's PATH.
programs() {
    directory=$1
    shift
    for name; do
        [ -x "$directory/$name" ] || skip "$name is not installed: it needs micromamba"
        ln -s "$directory/$name" "$work/bin"
    done
}

tools=$target/$suite
python=$tools/python/bin/python
system_python=$(python3 -c 'import sys; print(sys.executable)')
case $suite in
accounts)
    tools=$target/interop
    programs "$tools/gateway/conda/bin" node
    set -- "$tools/gateway/python/bin/python" -W ignore::ResourceWarning -m unittest -v "$@"
    ;;
agents)
    tools=$target-agents
    programs "$tools/conda/bin" node rg
    ln -s "$system_python" "$work/bin/python3"
    ln -s "$tests/harness/python/harness/mcp_server.py" "$work/bin/issues-mcp"
    ln -s "$tools/aider/bin/aider" "$tools/codex/node_modules/.bin/codex" "$tools/gemini/node_modules/.bin/gemini" \
        "$tools/opencode/bin/opencode" "$tools/claude/bin/claude" "$work/bin"
    case ${1-} in
    test_*) set -- python3 -W ignore -m unittest "$@" ;;
    *) set -- python3 "$here/check.py" "$@" ;;
    esac
    ;;
approvals)
    programs "$tools/conda/bin" node
    set -- NODE_PATH="$tools/js/node_modules" "$python" -W ignore::ResourceWarning -m unittest -v "$@"
    ;;
daily)
    tools=$target-agents user=54321
    programs "$target/github/conda/bin" gh git git-lfs gitea
    programs "$tools/conda/bin" node rg
    ln -s "$system_python" "$work/bin/python3"
    ln -s "$tools/aider/bin/aider" "$tools/claude/bin/claude" "$tools/codex/node_modules/.bin/codex" \
        "$tools/gemini/node_modules/.bin/gemini" "$tools/mini/bin/mini" "$tools/mini/bin/smolagent" \
        "$tools/opencode/bin/opencode" "$tools/qwen/node_modules/.bin/qwen" "$work/bin"
    # A personal cluster refuses private addresses. This public one is of AS112, a sink (RFC 7535), and only on loopback.
    address=192.31.196.1
    echo "ada:x:$user:$user::$work:/bin/bash" >"$work/passwd"
    prepare="ip address add $address dev lo; sysctl -q net.ipv4.ip_unprivileged_port_start=0; mount --bind passwd /etc/passwd"
    set -- ADDRESS=$address NODE_PATH="$target/github/js/node_modules" python3 -W ignore -m unittest -v "$@"
    ;;
differential | operations)
    # As root, nginx would change to a user that is not mapped.
    user=1000
    programs "$tools/conda/bin" minio
    programs "$tools/conda/sbin" nginx
    if [ "$suite" = operations ]; then programs "$tools/conda/bin" node; else programs "$tools/conda/bin" git-lfs gitea rclone; fi
    set -- NODE_PATH="$tools/js/node_modules" "$python" "$here/main.py" "$@"
    ;;
github)
    programs "$tools/conda/bin" gh git git-lfs gitea
    ln -s "$(command -v node)" "$work/bin"
    ! command -v github-mcp-server >/dev/null || ln -s "$(command -v github-mcp-server)" "$work/bin"
    case ${1-} in
    test_*) set -- -W ignore::ResourceWarning -m unittest "$@" ;;
    *) set -- "$here/scenarios.py" "$@" ;;
    esac
    set -- NODE_PATH="$tools/js/node_modules" PUSH_MIB="${PUSH_MIB:-4}" "$system_python" "$@"
    ;;
libraries)
    # As root, nginx would change to a user that is not mapped.
    user=1000
    set -- "$python" "$here/main.py" "$@"
    ;;
reuse)
    here=$tests/clients/libraries tools=$target/libraries
    script=$1
    shift
    set -- "$tools/python/bin/python" "$here/$script.py" "$@"
    ;;
llama)
    tools=$target-llama
    programs "$(dirname "$(PATH=$PATH:$tools/server/bin command -v llama-server)")" llama-server
    set -- "$system_python" "$here/charges.py" "$tools/model.gguf"
    ;;
story)
    tools=$target-agents
    programs "$target/github/conda/bin" gh git git-lfs gitea
    programs "$tools/conda/bin" node
    programs "$tools/codex/node_modules/.bin" codex
    set -- NODE_PATH="$target/github/js/node_modules" "$system_python" -W ignore "$here/story.py" "$@"
    ;;
surroundings)
    echo 'hosts: files dns' >"$work/nsswitch.conf"
    : >"$work/resolv.conf"
    prepare='mount --bind resolv.conf /etc/resolv.conf; mount --bind nsswitch.conf /etc/nsswitch.conf'
    set -- "$python" -W ignore::ResourceWarning -m unittest "$@"
    ;;
tenants)
    programs "$tools/conda/bin" mc minio vault
    set -- PYTHONPATH="$tests/harness/python:$here:$tests/../python/src" "$python" -W ignore -m unittest -v "$@"
    ;;
*) echo "namespace.sh: no such suite: $suite" >&2 && exit 2 ;;
esac

# Debian's own Python, which the PATH also has, may be too old for the harness.
[ -x "$tools/python/bin/python3" ] || ln -sf "$system_python" "$work/bin/python3"
set -- env "$@"
[ -z "$user" ] || set -- unshare --map-user="$user" --map-group="$user" "$@"
cd "$work"
# The shell stays as PID 1, to reap orphans.
isolated env -i HOME="$work" TMPDIR="$work/tmp" LANG=C.UTF-8 TOOLS="$tools" PICTURES="$pictures" \
    TIMEOUT="${TIMEOUT:-300}" DRILL_SECONDS="${DRILL_SECONDS:-600}" AWS_EC2_METADATA_DISABLED=true \
    PYTHONPATH="$tests/harness/python:$here" PYTHONUNBUFFERED=1 \
    PYTHONPYCACHEPREFIX="$tools/cache/python" NODE_COMPILE_CACHE="$tools/cache/node" \
    PATH="$work/bin:$tools/python/bin:/usr/bin:/bin:/usr/sbin:/sbin" \
    sh -ec "ip link set lo up; mount --bind hosts /etc/hosts; $prepare; \"\$@\"; exit" sh "$@" || {
    tail -n 15 ./*.log
    exit 1
}
