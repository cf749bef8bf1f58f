#!/bin/sh
# Installs the servers and SDKs of `make suite NAME=operations` into the directory $1, in fixed versions.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/harness/scripts/suite.sh
. "$here/../../harness/scripts/suite.sh"
need ip:iproute2 openssl:openssl
install_conda minio-server=2025.01.20.14.49.07 nginx=1.31.1 nodejs=24.16.0
PATH=$into/conda/bin:$PATH "$install" npm "$into/js" @slack/web-api@8.8.0
install_python anthropic==2.25.0 boto3==1.45.15 genai-prices==0.4.2 google-genai==3.12.0 mcp==2.4.1 \
    'openai[realtime]==3.80.0' slack_sdk==3.53.1 stripe==17.2.0
