#!/bin/sh
# Installs Chromium with its driver, and checks the script and the style sheet of the console's pages in the directory
# DIR. `make console` then has the browser show the pages.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/harness/scripts/suite.sh
. "$here/../../harness/scripts/suite.sh"
assets=$(cd "$here/../../../crates/operator/console/assets" && pwd)

need chromium:chromium chromedriver:chromium-driver npm:npm
once "$0" "$here"/*.json "$assets"/*
mkdir -p "$into/assets"
cp "$here"/*.json "$into/"
cp "$assets"/*.js "$assets"/*.css "$into/assets/"
cd "$into"
npm install --silent --no-audit --no-fund --no-package-lock
npx biome check .
npx tsc
: >"$stamp"
