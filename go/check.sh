#!/bin/sh
# go/check.sh DIR [TEST | --lint | --install | --drill | --differential | --grpcurl | --bench | --bench-mint | --fuzz]
#
# Runs the tests of the Go package, or those that match the pattern TEST. The tests start nodes: CHANCERY_BIN
# names the binary, by default that of `make binary`. The tools are installed into DIR, once.
#
#   --lint          runs gofmt, go vet and staticcheck
#   --install       only downloads the modules, and installs staticcheck
#   --drill         runs a client and services through a leader kill, partitions and the replacement of all nodes
#   --differential  compares the verifier with Rust's on 100,000 cases. CHANCERY_VERDICTS names a build of the
#                   example `verdicts` of chancery-revocation; by default, cargo builds it.
#   --grpcurl       runs the guide's grpcurl example, and installs grpcurl if it is not on the PATH
#   --bench         compares the verifier's speed with golang-jwt's
#   --bench-mint    compares the node's CPU time for a busy client's token with that of release 0.12.0's package
#                   and node, in 7 alternating rounds of ROUND_TIME each, by default 5s. It needs Linux, and that
#                   release's binary at CHANCERY_RELEASED/41b1f43f/chancery.
#   --fuzz          runs each fuzz target for FUZZ_TIME, by default 30s
set -eu
tools=${1:?usage: go/check.sh DIRECTORY-FOR-TOOLS}
mkdir -p "$tools"
tools=$(cd "$tools" && pwd)
CHANCERY_BIN=$(realpath -m "${CHANCERY_BIN:-${CARGO_TARGET_DIR:-$(dirname "$0")/../target}/optimized/debug/chancery}")
export CHANCERY_BIN
cd "$(dirname "$0")"
./usable.sh || exec ../tests/harness/scripts/skip.sh "the Go package: it needs Go 1.27"

# install PACKAGE VERSION: installs a program into a directory of its own, and puts that on the PATH.
install() {
    bin=$tools/${1##*/}-$2
    [ -x "$bin/${1##*/}" ] || GOBIN=$bin go install "$1@$2"
    PATH=$bin:$PATH
}
# The tests mostly wait for nodes, so more of them run at once than there are cores.
run() { ../tests/harness/scripts/report-skips.sh go go test -v -count=1 -vet=off -parallel 4 -timeout 20m "$@"; }

case ${2:-} in
--install)
    go mod download
    go -C bench mod download
    install honnef.co/go/tools/cmd/staticcheck v0.8.2
    ;;
--lint)
    install honnef.co/go/tools/cmd/staticcheck v0.8.2
    unformatted=$(find . -name '*.go' -not -path './v1/*' -exec "$(go env GOROOT)/bin/gofmt" -l {} +)
    [ -z "$unformatted" ] || { printf 'run gofmt -w in go/ on:\n%s\n' "$unformatted" >&2 && exit 1; }
    set -- -tags drill,differential,grpcurl . ./examples/... ./internal/...
    go vet "$@"
    staticcheck "$@"
    cd bench
    go vet ./...
    staticcheck ./...
    ;;
--drill)
    [ "$(uname)" = Linux ] || exec ../tests/harness/scripts/skip.sh "the Go drill: its partitions need Linux"
    run -tags drill -run '^TestDrill' .
    ;;
--differential)
    if [ -z "${CHANCERY_VERDICTS:-}" ]; then
        CHANCERY_VERDICTS=$(cd .. && cargo build --locked -p chancery-revocation --example verdicts \
            --message-format json-render-diagnostics | sed -n 's/.*"executable":"\([^"]*\)".*/\1/p')
    fi
    export CHANCERY_VERDICTS
    run -tags differential -run '^TestAgreesWithRust$' .
    ;;
--grpcurl)
    command -v grpcurl >/dev/null 2>&1 || install github.com/fullstorydev/grpcurl/cmd/grpcurl v1.9.4
    run -tags grpcurl -run '^TestGrpcurl$' .
    ;;
--bench) go -C bench test -run '^$' -bench . -benchmem -cpu 1 -count 5 ;;
--bench-mint)
    release=41b1f43f
    RELEASED_BIN=${CHANCERY_RELEASED:?set it to the absolute path of the directory of released binaries}/$release/chancery
    export RELEASED_BIN MINTLOAD="$tools/mintload" RELEASED_MINTLOAD="$tools/mintload-$release"
    mkdir -p "$tools/$release"
    git -C .. archive $release go | tar -x -C "$tools/$release"
    cp -R bench/mintload "$tools/$release/go/"
    go -C "$tools/$release/go" build -buildvcs=false -o "$RELEASED_MINTLOAD" ./mintload
    go build -buildvcs=false -o "$MINTLOAD" bench/mintload/main.go
    go -C bench test -count=1 -run '^TestMintCost$'
    ;;
--fuzz)
    for target in $(go test -list '^Fuzz' . | grep '^Fuzz'); do
        go test -run '^$' -fuzz "^$target\$" -fuzztime "${FUZZ_TIME:-30s}" -fuzzminimizetime 1s .
    done
    ;;
--*) echo "unknown option $2: see the top of go/check.sh" >&2 && exit 2 ;;
*)
    run -run "${2:-.}" . >"$tools/test.log" 2>&1 && status=0 || status=$?
    if [ $status = 0 ]; then grep -e '^skipped: ' -e '^ok' "$tools/test.log"; else grep -v '^=== ' "$tools/test.log"; fi
    echo "go: $(grep -c '^--- PASS' "$tools/test.log") passed, $(grep -c '^--- FAIL' "$tools/test.log") failed"
    exit $status
    ;;
esac
