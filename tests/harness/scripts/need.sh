#!/bin/sh
# Installs the Debian package of each program that is missing: need.sh PROGRAM:PACKAGE…
# That takes root on Debian or Ubuntu. Elsewhere it prints the command to run, and fails.
set -eu
PATH=$PATH:/usr/sbin:/sbin

missing=
for each; do
    case ${each%:*} in
    # Debian ships this module of Python separately.
    venv) python3 -c 'import venv, ensurepip' ;;
    *) command -v "${each%:*}" ;;
    esac >/dev/null 2>&1 || missing="$missing ${each#*:}"
done
[ -n "$missing" ] || exit 0

if [ "$(id -u)" -ne 0 ] || ! command -v apt-get >/dev/null 2>&1; then
    echo "Programs are missing. Run: sudo apt-get install -y --no-install-recommends$missing" >&2
    exit 1
fi
echo "installing$missing"
install() {
    # shellcheck disable=SC2086
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends \
        -o DPkg::Lock::Timeout=600 $missing >/dev/null
}
# The package lists may be absent or out of date.
install 2>/dev/null || { apt-get update -qq && install; }
