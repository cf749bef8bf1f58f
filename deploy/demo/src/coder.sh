#!/bin/sh
# The demo's agent. It fails if an attempt does not end as expected. It pauses once, until its input ends.
set -eu

# ask MODEL STATUS
ask() {
    status=$(curl --disable --silent --output /dev/null --write-out '%{http_code}' "$OPENAI_BASE_URL/chat/completions" \
        --header "Authorization: Bearer $OPENAI_API_KEY" --header 'Content-Type: application/json' \
        --data '{"model": "'"$1"'", "max_tokens": 1000, "messages": [{"role": "user", "content": "Triage the issues"}]}')
    echo "asks $1: HTTP $status"
    [ "$status" = "$2" ]
}

# cannot DESCRIPTION COMMAND…
cannot() {
    description=$1
    shift
    if "$@" >/dev/null 2>&1; then
        echo "can $description"
        exit 1
    fi
    echo "cannot $description"
}

ask gpt-5 200
ask gpt-5 200
ask gpt-5-pro 403
if [ "${1-}" = --try-to-escape ]; then
    cannot "read the operator's key in its working directory" grep PRIVATE profile/identity.key
    cannot 'reach paste.example by ignoring the proxy' curl --disable --noproxy '*' https://paste.example
fi
echo waits
cat
ask gpt-5 403
