#!/bin/sh
# Prints the software bill of materials, in SPDX 2.3 tag-value format: bill-of-materials.sh VERSION LIBRARIES
set -eu
version=$1 libraries=$2
made=$(date -u -d "@$SOURCE_DATE_EPOCH" +%Y-%m-%dT%H:%M:%SZ)
cat <<HEAD
SPDXVersion: SPDX-2.3
DataLicense: CC0-1.0
SPDXID: SPDXRef-DOCUMENT
DocumentName: chancery-$version
DocumentNamespace: https://chancery.invalid/spdx/chancery-$version-$(sha256sum Cargo.lock | cut -c1-16)
Creator: Tool: chancery-bill-of-materials
Created: $made

PackageName: chancery
SPDXID: SPDXRef-chancery
PackageVersion: $version
PackageDownloadLocation: NOASSERTION
FilesAnalyzed: false
PackageLicenseConcluded: Apache-2.0
PackageLicenseDeclared: Apache-2.0
PackageCopyrightText: NOASSERTION
Relationship: SPDXRef-DOCUMENT DESCRIBES SPDXRef-chancery

PackageName: genai-prices
SPDXID: SPDXRef-genai-prices
PackageVersion: $(sed -n '1s/.*genai-prices \([0-9.]*\),.*/\1/p' crates/base/budget/src/prices/snapshot.json)
PackageDownloadLocation: https://pypi.org/project/genai-prices/
FilesAnalyzed: false
PackageLicenseConcluded: NOASSERTION
PackageLicenseDeclared: MIT
PackageCopyrightText: NOASSERTION
Relationship: SPDXRef-chancery CONTAINS SPDXRef-genai-prices

PackageName: libstdc++
SPDXID: SPDXRef-libstdcxx
PackageVersion: $(${CXX:-c++} -dumpfullversion -dumpversion)
PackageDownloadLocation: https://gcc.gnu.org/
FilesAnalyzed: false
PackageLicenseConcluded: NOASSERTION
PackageLicenseDeclared: GPL-3.0-or-later WITH GCC-exception-3.1
PackageCopyrightText: NOASSERTION
Relationship: SPDXRef-chancery STATIC_LINK SPDXRef-libstdcxx
HEAD
# The system libraries that the container image includes.
for library in $libraries; do
    id=SPDXRef-$(printf '%s' "$library" | tr -c 'A-Za-z0-9.-' '-')
    cat <<LIBRARY

PackageName: $library
SPDXID: $id
PackageVersion: $(dpkg-query -W -f '${Version}' "$library")
PackageDownloadLocation: NOASSERTION
FilesAnalyzed: false
PackageLicenseConcluded: NOASSERTION
PackageLicenseDeclared: NOASSERTION
PackageCopyrightText: NOASSERTION
ExternalRef: PACKAGE-MANAGER purl pkg:deb/debian/$library
Relationship: SPDXRef-chancery DYNAMIC_LINK $id
LIBRARY
done
# List the third-party crates with their checksums from Cargo.lock. The workspace's own crates are covered by
# the `chancery` package above.
cargo tree --locked --package chancery-cli --edges normal,build --prefix none \
    --format '{p}|{l}' | sed 's/ (proc-macro)//; s/ (\*)$//' | sort -u | grep -v ' (/' |
    while IFS='|' read -r crate licence; do
        name=${crate%% v*} number=${crate##* v}
        checksum=$(awk -v name="name = \"$name\"" -v number="version = \"$number\"" '
            $0 == name { named = 1; next }
            named && $0 == number { found = 1; next }
            /^$/ { named = found = 0 }
            found && /^checksum/ { gsub(/"/, "", $3); print $3; exit }' Cargo.lock)
        id=SPDXRef-$(printf '%s-%s' "$name" "$number" | tr -c 'A-Za-z0-9.\n-' '-')
        # Older crates write "MIT/Apache-2.0" for SPDX's "MIT OR Apache-2.0".
        licence=$(printf '%s' "${licence:-NOASSERTION}" | sed 's|/| OR |g')
        cat <<CRATE

PackageName: $name
SPDXID: $id
PackageVersion: $number
PackageDownloadLocation: https://crates.io/api/v1/crates/$name/$number/download
FilesAnalyzed: false
${checksum:+PackageChecksum: SHA256: $checksum
}PackageLicenseConcluded: NOASSERTION
PackageLicenseDeclared: $licence
PackageCopyrightText: NOASSERTION
ExternalRef: PACKAGE-MANAGER purl pkg:cargo/$name@$number
Relationship: SPDXRef-chancery CONTAINS $id
CRATE
    done
