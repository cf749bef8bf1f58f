#!/bin/sh
# java/check.sh DIR [benchmark]: compiles the Java package in DIR with every warning of javac as an error, and
# runs its tests. They start a node from CHANCERY_BIN.
# `benchmark` instead compares a service's CPU time for a call with that of release 0.12.0.
set -eu
tools=$(realpath -m "${1:?usage: java/check.sh DIRECTORY [benchmark]}")
CHANCERY_BIN=$(realpath "${CHANCERY_BIN:-$(dirname "$0")/../target/optimized/debug/chancery}")
export CHANCERY_BIN
[ "${2:-}" = benchmark ] || export MAVEN_OPTS="${MAVEN_OPTS:-} -XX:TieredStopAtLevel=1 --enable-native-access=ALL-UNNAMED"
cd "$(dirname "$0")"
skip=$PWD/../tests/harness/scripts/skip.sh
{ ./usable.sh && ../tests/harness/scripts/need.sh mvn:maven; } ||
    exec "$skip" "the Java package: it needs JDK 25 and Maven"
rm -rf "$tools"
mkdir -p "$tools"
cp -R pom.xml src "$tools"
tests='*Test,*IT'
if [ "${2:-}" = benchmark ]; then
    tests=Benchmark
    git -C .. archive --prefix=released/ 41b1f43f java/src/main | tar -x -C "$tools"
fi
cd "$tools"
mvn --quiet --batch-mode test -DforkCount=0 -Dtest="$tests"
# Surefire marks disabled tests and failed assumptions as skipped.
cat target/surefire-reports/*.xml >results.xml
awk -F '"' '/<testcase / { test = $4 "." $2 } /<skipped/ { print test }' results.xml >skipped.txt
while read -r test; do "$skip" "java: $test"; done <skipped.txt
echo "java: $(($(grep -c '<testcase ' results.xml) - $(wc -l <skipped.txt))) passed, 0 failed"
