#!/bin/sh
# Installs the API clients of `tests/e2e/gateway/interop` into the directory $1, in fixed versions. gh and a
# Node.js that can use a proxy come from conda-forge; without micromamba, their tests are skipped.
set -eu

GH=2.102.0
NODE=24.16.0
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/harness/scripts/suite.sh
. "$here/../../harness/scripts/suite.sh"
need curl:curl git:git npm:npm
if [ ! -e "$into/conda/installed-$GH-$NODE" ] && command -v micromamba >/dev/null 2>&1; then
    rm -rf "$into/conda"
    micromamba create --yes --quiet --prefix "$into/conda" --channel conda-forge "gh=$GH" "nodejs=$NODE"
    : >"$into/conda/installed-$GH-$NODE"
fi
once "$0" "$here/requirements.txt" "$here/package.json"

printf 'interop: installing the clients of the gateway into %s\n' "$into"
(
    install_python -r "$here/requirements.txt"
) &
python=$!
(
    mkdir -p "$into/javascript"
    cp "$here/package.json" "$into/javascript/"
    npm install --prefix "$into/javascript" --silent --no-audit --no-fund --no-package-lock
) &
javascript=$!
for part in "$python" "$javascript"; do
    wait "$part" || fail 'not everything could be installed; see above'
done
: >"$stamp"
