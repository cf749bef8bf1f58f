#!/bin/sh
# Installs the OAuth clients of Python, JavaScript, Go and Java into the directory DIR, each in a fixed version, and
# builds the programs beside this file that use them, and those in examples. `run.sh` runs them.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/harness/scripts/suite.sh
. "$here/../../harness/scripts/suite.sh"
examples=$(cd "$here/../../../examples" && pwd)

"$tests/../java/usable.sh" || fail 'install JDK 25, and try again'
need curl:curl mvn:maven npm:npm openssl:openssl
sources=$(find "$here" -type f | LC_ALL=C sort)
# shellcheck disable=SC2086
once $sources "$here/../../harness/scripts/suite.sh" "$examples"/python-authlib/requirements.txt "$examples"/typescript-oauth4webapi/package.json

# The installs mostly wait for downloads, so they run in parallel.
(
    install_python -r "$here/python/requirements.txt"
    configure_go
    mkdir -p "$into/programs"
    cd "$here/go" && go build -o "$into/programs/" ./...
) &
python=$!
(
    "$install" npm "$into/javascript" "$here/javascript/package.json"
    cp "$here"/javascript/*.mjs "$into/javascript/"
    "$install" npm "$into/typescript-oauth4webapi" "$examples/typescript-oauth4webapi/package.json"
) &
javascript=$!
(
    mvn --quiet --batch-mode --file "$here/java/pom.xml" dependency:copy-dependencies \
        "-DoutputDirectory=$into/java/lib"
    javac -Xlint:all,-classfile,-processing -Werror -cp "$into/java/lib/*" -d "$into/java" "$here"/java/*.java
    rm -rf "$into/spring-introspection"
    cp -R "$here/spring-introspection" "$into/"
    mvn --quiet --batch-mode --file "$into/spring-introspection/pom.xml" package
) &
java=$!
for part in "$python" "$javascript" "$java"; do
    wait "$part" || fail 'not everything could be installed; see above'
done
: >"$stamp"
