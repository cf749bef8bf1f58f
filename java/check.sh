#!/bin/sh
# java/check.sh DIR [benchmark]: compiles the Java package in DIR with every warning of javac as an error, and
# runs its tests. They start a node from CHANCERY_BIN. 
# `benchmark` compares the CPU time of the filter with that of a hand-written introspection call.
set -eu
tools=$(realpath -m "${1:?usage: java/check.sh DIRECTORY [benchmark]}")
CHANCERY_BIN=$(realpath "${CHANCERY_BIN:-$(dirname "$0")/../target/optimized/debug/chancery}")
export CHANCERY_BIN
[ "${2:-}" = benchmark ] || export MAVEN_OPTS="${MAVEN_OPTS:-} -XX:TieredStopAtLevel=1"
cd "$(dirname "$0")"
skip=$PWD/../tests/harness/scripts/skip.sh
{ ./usable.sh && ../tests/harness/scripts/need.sh mvn:maven; } ||
    exec "$skip" "the Java package: it needs JDK 25 and Maven"
rm -rf "$tools"
mkdir -p "$tools"
cp -R pom.xml src "$tools"
cd "$tools"
mvn --quiet --batch-mode test -DforkCount=0 -Dtest='*Test,*IT' -Dgroups="${2:-none()}"
# Surefire marks disabled tests and failed assumptions as skipped.
cat target/surefire-reports/*.xml >results.xml
awk -F '"' '/<testcase / { test = $4 "." $2 } /<skipped/ { print test }' results.xml >skipped.txt
while read -r test; do "$skip" "java: $test"; done <skipped.txt
echo "java: $(($(grep -c '<testcase ' results.xml) - $(wc -l <skipped.txt))) passed, 0 failed"
