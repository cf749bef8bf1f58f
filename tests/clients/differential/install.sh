#!/bin/sh
# Installs the servers and clients of the differential test into the directory $1, in fixed versions.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/harness/scripts/suite.sh
. "$here/../../harness/scripts/suite.sh"
need curl:curl git:git ip:iproute2 openssl:openssl
install_python boto3==1.45.15 grpcio==1.86.1
install_conda git-lfs=3.7.1 gitea=1.25.5 minio-server=2025.01.20.14.49.07 nginx=1.31.1 rclone=1.73.3
