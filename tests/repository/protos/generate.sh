#!/bin/sh
# generate.sh DIR: regenerates the Go and Python stubs from proto/chancery/v1. The tools are installed into DIR.
set -eu
# shellcheck source=tests/repository/protos/tools.sh
. "$(dirname "$0")/tools.sh"
install_tools || fail 'the generators could not be installed; see above'
generate .
