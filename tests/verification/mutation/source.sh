#!/bin/sh
# The simulator's sources: a copy of the product's, with the deliberate mistakes of mistakes.patch.
#   source.sh copy DIRECTORY   makes the copy; a file that did not change keeps its time
#   source.sh save DIRECTORY   writes mistakes.patch anew from an edited copy
set -eu
here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../../.." && pwd)
patch=$here/mistakes.patch
action=$1
copy=$2
cd "$root"

case $action in
copy)
    rm -rf "$copy"
    mkdir -p "$copy"
    tar -c --exclude=./target --exclude='./target-*' --exclude=./.git . | tar -x -C "$copy"
    if ! patch -p1 --fuzz=0 --no-backup-if-mismatch -d "$copy" <"$patch" >"$copy/patch.log"; then
        grep -v '^patching' "$copy/patch.log" >&2 || true
        echo "a deliberate mistake no longer fits its place. Make it by hand in $copy," >&2
        echo "then run: tests/verification/mutation/source.sh save $copy" >&2
        exit 1
    fi
    sed -n 's|^+++ b/||p' "$patch" | while IFS= read -r file; do
        # The newer of the two.
        touch -r "$(ls -t "$patch" "$file" | head -n 1)" "$copy/$file"
    done
    ;;
save)
    git ls-files crates tests/verification/mutation/src | while IFS= read -r file; do
        diff -U2 --label "a/$file" --label "b/$file" "$file" "$copy/$file" || true
    done >"$patch.new"
    mv "$patch.new" "$patch"
    ;;
*)
    echo "source.sh copy|save DIRECTORY" >&2
    exit 2
    ;;
esac
