#!/bin/sh
# Installs Python packages into a virtual environment, which it creates if necessary:
# venv.sh DIRECTORY PIP-ARGUMENT…
#
# uv needs a tenth of pip's CPU time, but ignores pip's configuration. So pip is used if it has its own
# package index, and also if uv is unavailable or fails, as it does behind a proxy that only pip trusts.
set -eu
venv=$1
shift

pip_configuration() {
    echo "${XDG_CONFIG_DIRS:-/etc/xdg}:${XDG_CONFIG_HOME:-${HOME:-}/.config}" | tr : '\n' |
        while read -r directory; do cat "$directory/pip/pip.conf" || true; done
    cat /etc/pip.conf "${HOME:-}/.pip/pip.conf" "${PIP_CONFIG_FILE:-/dev/null}"
}

pip_has_own_index() {
    [ -n "${PIP_INDEX_URL:-}${PIP_EXTRA_INDEX_URL:-}${PIP_NO_INDEX:-}" ] ||
        pip_configuration 2>/dev/null | grep -q '^[a-z_-]*index'
}

if ! pip_has_own_index && "$(dirname "$0")/tool.sh" uv; then
    [ -x "$venv/bin/python" ] || python3 -m venv --without-pip "$venv"
    ! uv pip install --quiet --python "$venv/bin/python" "$@" || exit 0
    echo "uv failed: trying pip" >&2
fi
"$venv/bin/python" -m pip --version >/dev/null 2>&1 || python3 -m venv "$venv"
exec "$venv/bin/python" -m pip install --quiet --disable-pip-version-check --no-compile "$@"
