#!/bin/sh
# Builds the Java programs from the sources in ROOT: build.sh ROOT INTO
set -eu
here=$(cd "$(dirname "$0")" && pwd)
"$here/../../../../java/example.sh" "$1" "$2/java-files"
cd "$2/java-files"
# The programs use the example's libraries, which include the package and Tomcat.
rm -rf unpacked
mkdir unpacked
(cd unpacked && jar xf ../ledger.jar BOOT-INF)
classes=$PWD/unpacked/BOOT-INF/classes
javac -Xlint:all,-classfile,-processing,-path -Werror -cp 'unpacked/BOOT-INF/lib/*' -d "$classes" "$here/Program.java"
jvm="exec '$(command -v java)' -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Djava.io.tmpdir=\"\$TMPDIR\""
java="$jvm -cp '$classes:$PWD/unpacked/BOOT-INF/lib/*'"
printf '#!/bin/sh\n%s example.Program "$@"\n' "$java" >"$2/java"
# shellcheck disable=SC2016 # The program expands the variable.
printf '#!/bin/sh\nln -s "$CHANCERY_PROFILE" ledger\n%s example.Ledger --server.port="$3"\n' "$java" >"$2/java-example"

# The Quarkus example, with the suite's routes beside its own. It is built in one reactor with the package.
rm -rf quarkus
mkdir quarkus
cp -R "$1/examples/java-quarkus/pom.xml" "$1/examples/java-quarkus/src" quarkus
cp "$here/QuarkusRoutes.java" quarkus/src/main/java/example
sed 's|<module>example<|<module>quarkus<|' pom.xml >quarkus.xml
MAVEN_OPTS="${MAVEN_OPTS:-} -XX:TieredStopAtLevel=1" mvn --quiet --batch-mode --file quarkus.xml -Dmaven.test.skip package
# shellcheck disable=SC2016 # The program expands the variables.
printf '#!/bin/sh\n%s -Dledger.audience="$2" -Dledger.scope=read -Dquarkus.http.port="$3" -jar "%s"\n' \
    "$jvm" "$PWD/quarkus/target/quarkus-app/quarkus-run.jar" >"$2/quarkus"
chmod +x "$2/java" "$2/java-example" "$2/quarkus"
