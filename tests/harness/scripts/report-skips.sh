#!/usr/bin/env bash
# Runs a test runner, and passes each skip in its output to skip.sh: report-skips.sh SUITE COMMAND…
#
# It understands `go test -v`, Python's unittest and `node --test --test-reporter=spec`. Because it only reads
# the output, the runner may have an empty environment, or belong to another user.
set -euo pipefail
suite=${1:?usage: report-skips.sh SUITE COMMAND…}
shift
go='^ *--- SKIP: '
unittest=' \.\.\. skipped |^(OK|NO TESTS RAN) \(.*(skipped|expected failures)='
node='^ *﹣ |^ℹ (skipped|todo) [1-9]'

output=$(mktemp)
trap 'rm -f "$output"' EXIT
"$@" 2>&1 | tee "$output"
status=0
while read -r line; do
    "$(dirname "$0")/skip.sh" "$suite: $line" || status=1
done < <(sed 's/\x1b\[[0-9;]*m//g' "$output" | grep -aE "$go|$unittest|$node")
exit $status
