#!/bin/sh
# Unpacks Debian's HAProxy and nginx into the directory $1, unless the machine has them.
set -eu
install=$(dirname "$0")/../../harness/scripts/install.sh

command -v nginx >/dev/null 2>&1 || "$install" deb "$1/nginx" nginx
command -v haproxy >/dev/null 2>&1 && exit
# Look up the extra libraries that HAProxy needs, because they differ between Debian releases.
libraries=$(apt-cache depends --recurse --important haproxy | grep -E '^lib(lua5|opentracing|jemalloc)[^:]*$' | sort -u)
# shellcheck disable=SC2086 # One argument for each library.
"$install" deb "$1/haproxy" haproxy $libraries
