#!/bin/sh
# Installs Git LFS, Conda, mise and uv into the directory $1. Without them, run.sh reports a skip.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/harness/scripts/suite.sh
. "$here/../../harness/scripts/suite.sh"
need cc:gcc git:git ip:iproute2 make:make npm:npm pip3:python3-pip ssh:openssh-client tic:ncurses-bin
! command -v apt-get >/dev/null 2>&1 || "$install" deb "$into/lfs" git-lfs
install_conda conda=26.7.3 mise=2026.4.3 uv=0.12.21
