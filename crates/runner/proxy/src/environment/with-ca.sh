#!/bin/sh
# Restores the CA variables of `chancery agent run --isolate`, and runs the next program of this name in PATH.
_wrappers=${0%/*}
_bundle=${_wrappers%/*}/ca.pem
export NODE_EXTRA_CA_CERTS="${NODE_EXTRA_CA_CERTS-$_bundle}" SSL_CERT_FILE="${SSL_CERT_FILE-$_bundle}" \
    REQUESTS_CA_BUNDLE="${REQUESTS_CA_BUNDLE-$_bundle}"
_later=${PATH##*"$_wrappers":}
# A version manager may search PATH again, and must not return here for ever.
[ "${_CHANCERY_WRAPPED-}" != "$$$0" ] || PATH=$_later
export _CHANCERY_WRAPPED="$$$0"
if _program=$(PATH=$_later && command -v "${0##*/}") && [ "$_program" != "$0" ]; then
    exec "$_program" "$@"
fi
echo "${0##*/}: not found" >&2
exit 127
