#!/bin/sh
# Installs packages into a directory, unless it already has them:
#
#   install.sh conda DIRECTORY NAME=VERSION…                from conda-forge; needs micromamba
#   install.sh pip   DIRECTORY PIP-ARGUMENT…                into a virtual environment
#   install.sh npm   DIRECTORY NAME@VERSION… | PACKAGE.JSON
#   install.sh deb   DIRECTORY NAME…                        only unpacks them, so that no service starts
set -eu
scripts=$(cd "$(dirname "$0")" && pwd)
installer=$1 directory=$(realpath -ms "$2")
shift 2

# Prints the arguments, with the contents of a package list in place of its name.
describe() {
    for argument; do
        case $argument in
        *.txt | *.json)
            cat "$argument"
            sed -n "s|^-r |$(dirname "$argument")/|p" "$argument" | while read -r list; do describe "$list"; done
            ;;
        *) printf '%s\n' "$argument" ;;
        esac
    done
}

is_installed() {
    if [ "$installer" = conda ]; then
        for package; do
            # shellcheck disable=SC2046 # A version may have a wildcard.
            ls "$directory"/conda-meta/$(echo "$package" | tr '=' -)[-.]*json >/dev/null 2>&1 || return 1
        done
    else
        [ "$(cat "$directory/installed" 2>/dev/null)" = "$(describe "$@")" ]
    fi
}

with_conda() {
    command -v micromamba >/dev/null 2>&1 || { echo "installing $* needs micromamba" >&2 && exit 1; }
    rm -rf "$directory"
    micromamba create --yes --quiet --prefix "$directory" --override-channels --channel conda-forge "$@"
}

pip_has_own_index() {
    [ -z "${PIP_INDEX_URL:-}${PIP_EXTRA_INDEX_URL:-}${PIP_NO_INDEX:-}" ] || return 0
    {
        echo "${XDG_CONFIG_DIRS:-/etc/xdg}:${XDG_CONFIG_HOME:-${HOME:-}/.config}" | tr : '\n' |
            while read -r each; do cat "$each/pip/pip.conf" || true; done
        cat /etc/pip.conf "${HOME:-}/.pip/pip.conf" "${PIP_CONFIG_FILE:-/dev/null}"
    } 2>/dev/null | grep -q '^[a-z_-]*index'
}

# uv needs a tenth of pip's CPU time, but ignores pip's configuration. So pip is used if it has its own
# package index, and also if uv is unavailable or fails, as it does behind a proxy that only pip trusts.
with_pip() {
    "$scripts/need.sh" venv:python3-venv
    python=$directory/bin/python
    if ! pip_has_own_index && "$scripts/tool.sh" uv; then
        [ -x "$python" ] || python3 -m venv --without-pip "$directory"
        ! uv pip install --quiet --python "$python" "$@" || return 0
        echo "uv failed: trying pip"
    fi
    "$python" -m pip --version >/dev/null 2>&1 || python3 -m venv "$directory"
    "$python" -m pip install --quiet --disable-pip-version-check --no-compile "$@"
}

with_npm() {
    "$scripts/need.sh" npm:npm
    mkdir -p "$directory"
    case $1 in *.json) cp "$1" "$directory/package.json" && shift ;; esac
    npm install --prefix "$directory" --loglevel error --ignore-scripts --no-audit --no-fund --no-package-lock "$@"
}

with_deb() {
    rm -rf "$directory"
    mkdir -p "$directory"
    cd "$directory"
    apt-get download -qq "$@" 2>/dev/null || { apt-get update -qq && apt-get download -qq "$@"; }
    for package in ./*.deb; do
        dpkg-deb --extract "$package" .
        rm "$package"
    done
}

# Steps that run in parallel may ask for the same directory.
mkdir -p "$(dirname "$directory")"
exec 9>"$directory.lock"
flock 9
! is_installed "$@" || exit 0
echo "installing into $directory: $*" >&2
rm -f "$directory/installed"
"with_$installer" "$@" >&2 9>&-
describe "$@" >"$directory/installed"
