# shellcheck shell=sh
# The pinned protobuf tools. check.sh and generate.sh source this file with their argument, the directory
# to install the tools into.

here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/harness/scripts/suite.sh
. "$here/../../harness/scripts/suite.sh"
cd "$here/../../.." || exit
bin="$into/python/bin"

# Installs buf, protoc and its plugins, unless they are installed already.
install_tools() {
    stamp="$into/installed-$(cat "$here/tools.sh" "$here/requirements.txt" | sha256sum | cut -c1-16)"
    [ ! -e "$stamp" ] || return 0
    rm -f "$into"/installed-*
    tests/harness/scripts/need.sh venv:python3-venv &&
        rm -rf "$into/python" &&
        install_python -r "$here/requirements.txt" &&
        configure_go &&
        GOBIN=$bin go install google.golang.org/protobuf/cmd/protoc-gen-go@v1.36.12 &&
        GOBIN=$bin go install google.golang.org/grpc/cmd/protoc-gen-go-grpc@v1.6.2 &&
        : >"$stamp"
}

protoc() {
    PATH="$bin:$PATH" "$bin/python" -m grpc_tools.protoc --proto_path=proto "$@"
}

# generate ROOT: writes the stubs into ROOT/go/v1 and ROOT/python/src/chancery/v1, and deletes any others.
generate() {
    rm -f "$1"/go/v1/*.pb.go "$1"/python/src/chancery/v1/*_pb2*
    protoc --go_out="module=chancery:$1/go" --go-grpc_out="module=chancery:$1/go" \
        --python_out="$1/python/src" --mypy_out="quiet:$1/python/src" proto/chancery/v1/*.proto
    # shellcheck disable=SC2046
    protoc --grpc_python_out="$1/python/src" --mypy_grpc_out="quiet:$1/python/src" \
        $(grep -l '^service ' proto/chancery/v1/*.proto)
}
