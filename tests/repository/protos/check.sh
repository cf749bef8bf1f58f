#!/bin/sh
# check.sh DIR: lints the protos, compares them with the latest release's API, and checks that the committed stubs
# are current. The tools are installed into DIR. accepted-breaks.txt has the messages of `buf breaking` for the
# deliberate breaks since the last release.
set -eu
# shellcheck source=tests/repository/protos/tools.sh
. "$(dirname "$0")/tools.sh"
install_tools || exec tests/harness/scripts/skip.sh 'protos: buf and the stub generators could not be installed'
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

"$bin/buf" lint

# A release's descriptor set lacks these imports. Concatenating two sets merges them.
protoc --include_imports --descriptor_set_out="$work/imports.binpb" \
    google/protobuf/duration.proto chancery/log/v1/raft.proto
"$bin/buf" build --output "$work/current.binpb"
for api in tests/releases/*/api.binpb; do
    cat "$work/imports.binpb" "$api" >"$work/released.binpb"
    status=0
    "$bin/buf" breaking "$work/current.binpb" --against "$work/released.binpb" --config buf.yaml --path chancery/v1 >"$work/breaks" || status=$?
    # buf exits with 100 if it has found breaking changes.
    [ "$status" = 0 ] || [ "$status" = 100 ] || fail "buf could not compare the protos with $api"
    if cut -d : -f 4- "$work/breaks" | grep --invert-match --line-regexp --fixed-strings --file tests/repository/protos/accepted-breaks.txt; then
        fail "this change breaks programs that were generated from $api"
    fi
done

mkdir -p "$work/go" "$work/python/src"
generate "$work"
for stubs in go/v1 python/src/chancery/v1; do
    diff --brief --recursive --exclude '__*' "$stubs" "$work/$stubs" || fail 'the stubs are stale: run `make stubs`'
done
