#!/bin/sh
# deploy/package/clients.sh DIR: the Python package (wheel and sdist) and the TypeScript package (npm
# tarball), for installing by pip and npm. It needs python3 and npm.
set -eu
umask 022
out=${1:?usage: deploy/package/clients.sh DIRECTORY}
mkdir -p "$out"
out=$(cd "$out" && pwd)
cd "$(dirname "$0")/../.."

# Use the commit's time for all timestamps, so that the packages are reproducible.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}
export SOURCE_DATE_EPOCH
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

python3 -m venv "$work/venv"
"$work/venv/bin/pip" install --quiet --disable-pip-version-check build==1.6.1
cp -R python "$work/python"
cp LICENSE "$work/python/"
"$work/venv/bin/python" -m build --outdir "$out" "$work/python" >&2

mkdir "$work/typescript"
cp -R typescript/README.md typescript/package.json typescript/tsconfig*.json typescript/src \
    LICENSE "$work/typescript"
cd "$work/typescript"
npm install --no-audit --no-fund --loglevel=error >&2
npm run --silent build
npm pack --silent --pack-destination "$out" >&2
ls "$out"
