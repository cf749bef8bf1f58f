#!/bin/sh
# Reports that a check cannot run on this machine: skip.sh "what: reason"
#
# With CI=true that is a failure. Otherwise the line is also appended to the file that CHANCERY_SKIPS
# names, which `make` prints at the end.
set -eu
reason=${1:?usage: tests/harness/scripts/skip.sh "what: reason"}
if [ "${CI:-}" = true ]; then
    printf 'error: cannot skip with CI=true: %s\n' "$reason" >&2
    exit 1
fi
printf 'skipped: %s\n' "$reason" >&2
[ -z "${CHANCERY_SKIPS:-}" ] || printf '%s\n' "$reason" >>"$CHANCERY_SKIPS"
