#!/bin/sh
# Prints the licence notices of the linked crates and data: each text once, with the crates that use it.
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cargo tree --locked --package chancery-cli --edges normal --prefix none --format '{p}' |
    sed 's/ (proc-macro)//; s/ (\*)$//' | sort -u | grep -v ' (/' | while read -r name version; do
    for folder in "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$name-${version#v}"; do
        for notice in "$folder"/LICENSE* "$folder"/LICENCE* "$folder"/COPYING* "$folder"/NOTICE*; do
            [ -f "$notice" ] || continue
            text=$(sha256sum <"$notice" | cut -c1-64)
            cp "$notice" "$work/$text.text"
            printf '%s %s\n' "$name" "${version#v}" >>"$work/$text.whose"
        done
    done
done
cp crates/base/budget/src/prices/snapshot.LICENSE "$work/prices.text"
echo 'genai-prices (the bundled model prices)' >"$work/prices.whose"
for whose in "$work"/*.whose; do
    printf '%s\n' '────────────────────────────────────────'
    sort -u "$whose"
    printf '\n'
    cat "${whose%.whose}.text"
    printf '\n'
done
