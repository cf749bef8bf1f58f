#!/bin/sh
# Installs the servers and SDKs of `make operations` into the directory $1, in fixed versions.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/harness/scripts/suite.sh
. "$here/../../harness/scripts/suite.sh"
need ip:iproute2 openssl:openssl
once "$0"
# Without micromamba, run.sh reports a skip.
command -v micromamba >/dev/null 2>&1 || exit 0

printf 'operations: installing servers and SDKs into %s\n' "$into"
rm -rf "$into/conda"
micromamba create --yes --quiet --prefix "$into/conda" --channel conda-forge \
    minio-server=2025.01.20.14.49.07 nginx=1.31.1 nodejs=24.16.0
PATH=$into/conda/bin:$PATH npm install --prefix "$into/js" --loglevel error --ignore-scripts --no-audit --no-fund \
    @slack/web-api@8.8.0
install_python anthropic==2.25.0 boto3==1.45.8 google-genai==3.12.0 mcp==2.4.1 'openai[realtime]==3.76.1' \
    slack_sdk==3.53.0 stripe==17.2.0
: >"$stamp"
