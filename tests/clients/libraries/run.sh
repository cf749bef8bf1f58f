#!/bin/sh
# Runs the conformance suite against the binary CHANCERY_BIN: run.sh [--faults] [LANGUAGE…] [-k SCENARIO]…
set -eu
here=$(cd "$(dirname "$0")" && pwd)
tools=$(realpath -m "${CARGO_TARGET_DIR:-$here/../../../target}/libraries")
"$here/../../harness/scripts/install.sh" pip "$tools/python" 'pyjwt[crypto]==2.16.0'
"$here/../interop/balancers.sh" "$tools"
TIMEOUT=${TIMEOUT:-45} TOOLS=$tools exec python3 -B "$here/build.py" "$@"
