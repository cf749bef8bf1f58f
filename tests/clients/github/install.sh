#!/bin/sh
# Installs gh, Gitea, and GitHub's GraphQL schema and OpenAPI description into the directory $1, in fixed versions.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/harness/scripts/suite.sh
. "$here/../../harness/scripts/suite.sh"
need curl:curl git:git ip:iproute2 npm:npm openssl:openssl
install_conda gh=2.102.0 git-lfs=3.7.1 gitea=1.25.5
"$install" npm "$into/js" graphql@16.16.0 @octokit/graphql-schema@16.0.0 @octokit/openapi@24.0.0
find "$into/js/node_modules/@octokit/openapi/generated" -type f ! -name api.github.com.json -delete
