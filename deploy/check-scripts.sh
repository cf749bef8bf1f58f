#!/bin/sh
# Runs shellcheck on every shell script.
set -eu
cd "$(dirname "$0")/.."
tests/harness/scripts/need.sh shellcheck:shellcheck || exec tests/harness/scripts/skip.sh "shell scripts: shellcheck is not installed"
git ls-files | while IFS= read -r file; do
    # Git also lists a file whose deletion is not staged.
    [ -f "$file" ] || continue
    case $file:$(head -c 9 "$file" | tr -cd '#!a-z/') in *.sh:* | *':#!/bin/sh'*) printf '%s\n' "$file" ;; esac
done | xargs shellcheck --external-sources --severity=warning
