#!/bin/sh
# Installs Python packages into a virtual environment, which it creates if necessary:
# venv.sh DIRECTORY PIP-ARGUMENT…
#
# uv needs a tenth of pip's CPU time, but ignores pip's configuration. So pip is used if it has its own
# package index, and also if uv is unavailable or fails, as it does behind a proxy that only pip trusts.
set -eu
venv=$1
shift

pip_has_own_index() {
    [ -n "${PIP_INDEX_URL:-}${PIP_EXTRA_INDEX_URL:-}${PIP_NO_INDEX:-}" ] ||
        grep -qs index "${PIP_CONFIG_FILE:-/dev/null}" /etc/pip.conf /etc/xdg/pip/pip.conf \
            "$HOME/.pip/pip.conf" "${XDG_CONFIG_HOME:-$HOME/.config}/pip/pip.conf"
}

if ! pip_has_own_index && "$(dirname "$0")/tool.sh" uv; then
    [ -x "$venv/bin/python" ] || python3 -m venv --without-pip "$venv"
    ! uv pip install --quiet --python "$venv/bin/python" "$@" || exit 0
    echo "uv failed: trying pip" >&2
fi
[ -x "$venv/bin/pip" ] || python3 -m venv "$venv"
exec "$venv/bin/pip" install --quiet --disable-pip-version-check --no-compile "$@"
