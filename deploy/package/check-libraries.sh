#!/bin/sh
# Fails if a binary needs a shared library or a symbol version that the given Debian packages, as installed on
# this machine, do not provide: check-libraries.sh BINARY PACKAGE...
#
# Running the binary would prove nothing, because a compiler can install newer libraries than the distribution's.
set -eu
export LC_ALL=C
binary=$1
shift
files=$(dpkg-query --listfiles "$@")
dynamic=$(readelf --dynamic --wide "$binary")
versions=$(readelf --version-info --wide "$binary")

missing=
for library in $(printf '%s\n' "$dynamic" | sed -n 's/.*(NEEDED).*\[\(.*\)\]$/\1/p'); do
    # Take the package's own file. The link with the library's name can point to a newer compiler's copy.
    file=
    for path in $(printf '%s\n' "$files" | awk -F / -v name="$library" 'index($NF, name) == 1 && $NF ~ /(\.so|[0-9])$/'); do
        [ -L "$path" ] || file=$path
    done
    if [ -z "$file" ]; then
        missing="$missing $library"
        continue
    fi
    defined=$(readelf --version-info --wide "$file" | awk '/ Index: / { print $NF }')
    for version in $(printf '%s\n' "$versions" | awk -v name="$library" '
        $4 == "File:" { file = $5 }
        $2 == "Name:" && file == name { print $3 }'); do
        printf '%s\n' "$defined" | grep -qxF "$version" || missing="$missing $library($version)"
    done
done
[ -z "$missing" ] || {
    echo "package: the binary needs$missing, which the package's dependencies ($*) do not provide." \
        "Link that library statically, or build with this distribution's compiler" >&2
    exit 1
}
