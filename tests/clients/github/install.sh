#!/bin/sh
# Installs gh, Gitea, and GitHub's GraphQL schema and OpenAPI description into the directory $1, in fixed versions.
set -eu

PROGRAMS='gh=2.102.0 git-lfs=3.7.1 gitea=1.25.5'
PACKAGES='graphql@16.16.0 @octokit/graphql-schema@16.0.0 @octokit/openapi@24.0.0'
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/harness/scripts/suite.sh
. "$here/../../harness/scripts/suite.sh"
need curl:curl git:git ip:iproute2 npm:npm openssl:openssl
once "$0"
# Without micromamba, run.sh reports a skip.
command -v micromamba >/dev/null 2>&1 || exit 0

printf 'github: installing %s into %s\n' "$PROGRAMS $PACKAGES" "$into"
rm -rf "$into/conda"
# shellcheck disable=SC2086
micromamba create --yes --quiet --prefix "$into/conda" --channel conda-forge $PROGRAMS
# shellcheck disable=SC2086
npm install --silent --ignore-scripts --prefix "$into/js" $PACKAGES
find "$into/js/node_modules/@octokit/openapi/generated" -type f ! -name api.github.com.json -delete
: >"$stamp"
