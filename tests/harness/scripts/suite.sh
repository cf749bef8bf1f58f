# shellcheck shell=sh
# What install.sh and run.sh of each suite share. They source it with their arguments: `SCRIPT DIR`. The directory
# DIR, $into here, has what install.sh installed.

suite=$(basename "$(cd "$(dirname "$0")" && pwd)")
fail() {
    echo "$suite: $*" >&2
    exit 1
}
[ $# -eq 1 ] || fail "usage: $(basename "$0") DIR"
mkdir -p "$1"
into=$(cd "$1" && pwd)
# Not git's top level: the sources may be an unpacked archive.
tests=$(cd "$(dirname "$0")" && until [ -x tests/harness/scripts/skip.sh ] || [ "$PWD" = / ]; do cd ..; done && pwd)/tests
install=$tests/harness/scripts/install.sh

# once FILE…: exits install.sh if these files are unchanged since its last run, which `: >"$stamp"` records.
once() {
    stamp="$into/installed-$(cat "$@" | sha256sum | cut -c1-16)"
    [ ! -e "$stamp" ] || exit 0
}

# need PROGRAM:PACKAGE…: installs those that are missing, and Python with venv.
need() {
    "$tests/harness/scripts/need.sh" venv:python3-venv "$@" || fail 'install these programs, and try again'
}

# install_python PIP-ARGUMENT…: installs packages into the virtual environment $into/python.
install_python() {
    "$install" pip "$into/python" "$@"
}

# install_conda NAME=VERSION…: installs programs into $into/conda. Without micromamba, their tests report a skip.
install_conda() {
    ! command -v micromamba >/dev/null 2>&1 || "$install" conda "$into/conda" "$@"
}

# The suites' Go programs do little work, and compile a third faster without optimization and debug information.
configure_go() {
    export GOFLAGS="${GOFLAGS:-} '-gcflags=all=-N -l -dwarf=false' -ldflags=-w"
}

# Installs the dependencies of the TypeScript package, for programs that import its sources.
install_typescript() {
    npm install --prefix "$tests/../typescript" --omit=dev --no-package-lock --ignore-scripts --no-audit --no-fund --silent
}

# Sets up run.sh: creates the directory $work, and stops background processes at exit.
begin() {
    [ -n "${CHANCERY_BIN:-}" ] || fail 'CHANCERY_BIN has to name the binary of Chancery'
    work=$(mktemp -d)
    export PYTHONPATH="$tests/harness/python"
    processes='' passed=0 failed=0 skipped=0
    trap finish EXIT
    trap 'exit 1' INT TERM
}

finish() {
    # shellcheck disable=SC2086
    [ -z "$processes" ] || kill $processes 2>/dev/null || true
    wait
    rm -rf "$work"
}

# start NAME COMMAND…: runs it in the background, as the process $started, and keeps its output in $work/NAME.log.
start() {
    log="$work/$1.log"
    shift
    : >"$log"
    "$@" >>"$log" 2>&1 &
    started=$!
    processes="$processes $started"
}

# Ends the process that was started last.
stop() {
    kill "$started"
    wait "$started" || true
    processes=${processes% *}
}

# await NAME COMMAND…: retries the command for up to a minute. Prints the log of NAME on a timeout.
await() {
    log="$work/$1.log"
    shift
    tries=600
    until "$@"; do
        tries=$((tries - 1))
        [ $tries -gt 0 ] || { cat "$log" >&2; fail "in vain waited for: $*"; }
        sleep 0.1
    done
}

# answers URL: whether a server responds, with any status.
answers() {
    curl --silent --output "$work/answer" "$1"
}

# free_ports COUNT: prints that many free ports.
free_ports() {
    python3 -c '
import socket, sys
sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(int(sys.argv[1]))]
print(*(each.getsockname()[1] for each in sockets))
' "$1"
}

# start_node API PEER ADMIN: starts a one-node cluster on these ports. Later commands use its operator's profile.
start_node() {
    start node "$CHANCERY_BIN" dev "$work/cluster" --api-port "$1" --peer-port "$2" --admin-port "$3"
    await node grep -q 'Ctrl-C ends it' "$work/node.log"
    export ISSUER="https://127.0.0.1:$1" CHANCERY_PROFILE="$work/cluster/profile"
    export ROOT="$CHANCERY_PROFILE/root.pem"
    export SSL_CERT_FILE="$ROOT" REQUESTS_CA_BUNDLE="$ROOT" NODE_EXTRA_CA_CERTS="$ROOT" CURL_CA_BUNDLE="$ROOT"
}

# chancery ARGUMENT…: a command of the operator, which has to succeed.
chancery() {
    "$CHANCERY_BIN" "$@" >"$work/command.log" 2>&1 || { cat "$work/command.log" >&2; fail "chancery $* failed"; }
}

# make_key NAME OPTION…: creates a key and a self-signed certificate with OpenSSL, in the directory $KEYS.
make_key() {
    name=$1
    shift
    openssl genpkey "$@" -out "$KEYS/$name.key" 2>/dev/null
    openssl req -x509 -new -key "$KEYS/$name.key" -subj "/CN=$name" -out "$KEYS/$name.pem"
}

# run TITLE TEXT COMMAND…: runs one check, which passes if the command succeeds and prints TEXT. Shows its output.
run() {
    echo "$1"
    text=$2
    shift 2
    if timeout 120 "$@" >"$work/output" 2>&1 && grep -q -e "$text" "$work/output"; then
        passed=$((passed + 1))
    else
        failed=$((failed + 1))
        echo '  FAILED'
    fi
    awk '{ print "  " $0 }' "$work/output"
}

# skip PROGRAM: reports that what needs this program does not run.
skip() {
    "$tests/harness/scripts/skip.sh" "$suite: $1 is not installed"
    skipped=$((skipped + 1))
}

# Reports the result of run.sh, and fails if any check failed.
verdict() {
    echo "$passed passed, $failed failed, $skipped skipped"
    [ "$failed" -eq 0 ]
}
