#!/usr/bin/env bash
# Runs or lists the suites, drills, benchmarks, checks and set-ups. `make` calls this script.
#
#   task.sh KIND-NAME      runs that task, with the words of ARGS as its arguments
#   task.sh --list KIND    lists the tasks of a kind
#
# A task is a function named KIND-NAME in the tasks.sh of the directory that it belongs to, with a `##`
# description on the line above it. It runs at the root of the repository, stops at the first command
# that fails, and can use the functions and variables below.
set -eu
shopt -s nullglob

TARGET=$(realpath -m "${CARGO_TARGET_DIR:?run tasks with make, such as: make suite NAME=github}")
# The directory of the programs that `build_optimized` builds.
OPTIMIZED=$TARGET/optimized/debug
# The binary under test: CHANCERY_BIN, or else the one that `make binary` builds.
TESTED=$(realpath -ms "${CHANCERY_BIN:-$OPTIMIZED/chancery}")

# need TARGET…: makes these targets or tasks. Skips those that have already succeeded in the current test run.
need() {
    local each options=()
    for each in ${CHANCERY_SUCCEEDED-}; do options+=("--old-file=$each"); done
    make --silent --no-print-directory "${options[@]}" "$@"
}

# build_optimized CARGO-ARGUMENT…: builds programs with the optimization that tests need.
build_optimized() {
    need rocksdb
    tests/harness/scripts/optimized.sh build --workspace "$@"
}

# with_binary COMMAND…: tells the command which binary to test, so that it does not run Cargo itself.
with_binary() {
    CHANCERY_BIN=$TESTED "$@"
}

# in_namespaces SUITE ARGUMENT…: runs a suite from tests/clients in Linux namespaces whose only network
# interface is loopback.
in_namespaces() {
    with_binary tests/harness/scripts/namespace.sh "$@"
}

# skip 'WHAT: REASON': ends the task, and reports that it cannot run on this machine.
skip() {
    exec tests/harness/scripts/skip.sh "$1"
}

fail() {
    echo "$1" >&2
    exit 1
}

files=(./*/tasks.sh deploy/*/tasks.sh tests/*/tasks.sh tests/*/*/tasks.sh)

list() {
    awk -v prefix="$1-" 'index($0, prefix) == 1 && sub(/\(\) \{$/, "") {
        printf "  %-19s %s\n", substr($0, length(prefix) + 1), text
    } { text = /^## / ? text (text ? " " : "") substr($0, 4) : "" }' "${files[@]}" | LC_ALL=C sort
}

if [ "$1" = --list ]; then
    echo "make $2 NAME=…"
    list "$2"
    exit
fi

task=$1
file=$(grep -lFx -- "$task() {" "${files[@]}") ||
    fail "There is no ${task%%-*} named '${task#*-}'. Set NAME to one of these:"$'\n'"$(list "${task%%-*}")"
# shellcheck source=/dev/null
. "$file"
# Split ARGS with `eval`, so that it can contain quoted arguments, as in ARGS="-k 'a or b'".
eval "set -- ${ARGS-}"
"$task" "$@"
