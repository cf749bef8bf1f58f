#!/bin/sh
# Installs the newest SDKs and schemas of the vendors into the directory $1. No version is fixed, on purpose.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/harness/scripts/suite.sh
. "$here/../../harness/scripts/suite.sh"
need npm:npm
# Without these records, the packages are resolved again.
rm -f "$into/python/installed" "$into/js/installed"
install_python --upgrade anthropic botocore google-genai openai slack_sdk
"$install" npm "$into/js" @octokit/graphql-schema@latest @octokit/openapi@latest
find "$into/js/node_modules/@octokit/openapi/generated" -type f ! -name api.github.com.json -delete
