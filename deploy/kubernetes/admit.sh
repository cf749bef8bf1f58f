#!/bin/sh
# Kept for existing scripts: admit.sh POD|--watch [OPTION…] runs `chancery kubernetes admit`. With the options of
# `chancery init`, it runs `chancery kubernetes init`. NAMESPACE and NAMES set --namespace and --san.
set -eu
what=${1:?specify a pod, such as chancery-0}
shift
case " $* " in
*' --trust-domain'[\ =]*)
    chancery kubernetes init "$@" --namespace "${NAMESPACE:-chancery}" --san "${NAMES:-}"
    [ "$what" = --watch ] || exit 0
    set --
    ;;
esac
exec chancery kubernetes admit "$what" "$@" --namespace "${NAMESPACE:-chancery}" --san "${NAMES:-}"
