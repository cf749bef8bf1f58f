#!/bin/sh
# Succeeds if this machine's JDK can build the package. Debian's default JDK may be too old, so no script installs it.
release=$(sed -n 's|.*<maven.compiler.release>\(.*\)</.*|\1|p' "$(dirname "$0")/pom.xml")
javac --release "$release" --version >/dev/null 2>&1
