#!/bin/sh
# Installs Git LFS into the directory $1. Without it, run.sh reports a skip.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/harness/scripts/suite.sh
. "$here/../../harness/scripts/suite.sh"
need cc:gcc git:git ip:iproute2 make:make ssh:openssh-client tic:ncurses-bin
! command -v apt-get >/dev/null 2>&1 || "$install" deb "$into/lfs" git-lfs
