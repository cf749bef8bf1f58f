# shellcheck shell=bash
# Functions for the pages' hidden blocks. The runner sources this file before the first page.

handbook=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)

# eventually COMMAND…: repeats the command until it succeeds. The runner's timeout ends the wait.
eventually() {
    until "$@"; do sleep 0.1; done
}

# append_options SUBCOMMAND OPTION…: adds the options to every later `chancery SUBCOMMAND …`.
# The wrapper is a script rather than a function, so that `$!` is the real program's process ID.
append_options() {
    local directory
    directory=$(mktemp -d "$PWD/.wrapper.XXXXXX") || return
    {
        echo '#!/bin/bash'
        printf '[[ "$* " == %q* ]] && set -- "$@"' "$1 "
        printf ' %q' "${@:2}"
        printf '\nexec %q "$@"\n' "$(command -v chancery)"
    } >"$directory/chancery"
    chmod +x "$directory/chancery"
    PATH=$directory:$PATH
}

# mock_api NAME SUBCOMMAND HOST…: starts the mock APIs, which log to mock-NAME.log. The gateway that
# `chancery SUBCOMMAND` starts connects to them instead of the hosts.
mock_api() {
    local host options=(--upstream-ca "$PWD/mock/ca.pem")
    for host in "${@:3}"; do
        options+=(--connect-to "$host:443=127.0.0.1:8443")
    done
    append_options "$2" "${options[@]}" || return
    python3 "$handbook/../../harness/python/mock_apis.py" mock >"mock-$1.log" 2>&1 &
    eventually grep --quiet --no-messages --line-regexp ready "mock-$1.log"
}

base64url() {
    openssl base64 -A | tr '+/' '-_' | tr -d =
}

# mock_id_token CLAIMS: prints a ten-minute JWT with these JSON members, and writes its key to jwks.json.
mock_id_token() {
    local key now
    openssl genpkey -algorithm ed25519 -out provider.key || return
    key=$(openssl pkey -in provider.key -pubout -outform DER | tail -c 32 | base64url)
    printf '{"keys": [{"kty": "OKP", "crv": "Ed25519", "x": "%s"}]}\n' "$key" >jwks.json
    now=$(date +%s)
    printf %s.%s "$(echo '{"alg": "EdDSA"}' | base64url)" \
        "$(printf '{%s, "iat": %d, "exp": %d}' "$1" "$now" $((now + 600)) | base64url)" >unsigned
    echo "$(cat unsigned).$(openssl pkeyutl -sign -rawin -inkey provider.key -in unsigned | base64url)"
}
