#!/bin/sh
# `make package`: builds the release packages.
#
#   OUT/chancery_VERSION_ARCH.deb       binary, service, user, manual, completions
#   OUT/chancery-VERSION-MACHINE.tar.gz the same files, for other systems
#   OUT/chancery-VERSION-image.tar      an OCI image (`skopeo copy oci-archive:…`, `docker load`)
#   OUT/chancery-VERSION.spdx           the software bill of materials (SPDX 2.3)
#   OUT/SHA256SUMS
#   OUT/apt/                            the .deb as a repository: static files for any web server
#
# The repository is signed if CHANCERY_SIGNING_KEY names a GPG key. apt accepts an unsigned repository
# only if it is marked as trusted. With a third argument, --fast, the packages are barely compressed.
set -eu
umask 022
cd "$(dirname "$0")/../.."
here=deploy/package
binary=$1 out=$2
gzip_level=9 deb_compression=xz deb_level=6
[ "${3:-}" != --fast ] || gzip_level=1 deb_compression=zstd deb_level=1

say() { printf 'package: %s\n' "$1" >&2; }
tests/harness/scripts/need.sh dpkg-deb:dpkg apt-ftparchive:apt-utils strip:binutils

# The Debian packages whose shared libraries the binary may use. The tarball and the image need the same ones.
libraries='libc6 libgcc-s1'
# shellcheck disable=SC2086
$here/check-libraries.sh "$binary" $libraries

version=$("$binary" --version | cut -d ' ' -f 2)
debian=$(dpkg --print-architecture)
machine=$(uname -m)-linux
case $debian in
amd64) architecture=amd64 ;;
arm64) architecture=arm64 ;;
*) say "cannot build an image for the architecture $debian" && exit 1 ;;
esac
# Use the commit's time for all timestamps, so that the packages are reproducible.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}
export SOURCE_DATE_EPOCH
pack() {
    tar --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" \
        --format=gnu "$@"
}

# Earlier packages stay in the apt repository, so that users can downgrade.
mkdir -p "$out/apt/pool"
out=$(cd "$out" && pwd)
rm -rf "$out"/*.* "$out/SHA256SUMS" "$out/apt/dists"
# Append the commit's time, so that apt can order two builds of the same version.
release=$version+$(date -u -d "@$SOURCE_DATE_EPOCH" +%Y%m%d%H%M)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# ── The installed file tree ──────────────────────────────────────────────────
root=$work/root
mkdir -p "$root/usr/bin"
strip -o "$root/usr/bin/chancery" "$binary"
chmod 0755 "$root/usr/bin/chancery"
chancery=$root/usr/bin/chancery
install -D -m 0755 $here/chancery-found "$root/usr/sbin/chancery-found"
mkdir -p "$root/usr/lib/systemd/system"
for unit in deploy/systemd/*; do
    sed 's|/usr/local/bin/|/usr/bin/|; /^#   useradd/d' \
        "$unit" >"$root/usr/lib/systemd/system/${unit##*/}"
done
install -D -m 0644 $here/node.toml "$root/usr/share/doc/chancery/examples/node.toml"
install -D -m 0644 $here/copyright "$root/usr/share/doc/chancery/copyright"
install -D -m 0644 README.md "$root/usr/share/doc/chancery/README.md"
$here/licences.sh | gzip -9n >"$root/usr/share/doc/chancery/licences.gz"
mkdir -p "$root/usr/share/man/man1" "$root/usr/share/man/man8"
"$chancery" manual "$root/usr/share/man/man1"
cp $here/chancery-found.8 "$root/usr/share/man/man8/"
gzip -9n "$root"/usr/share/man/man*/*
for shell in bash/bash-completion/completions/chancery zsh/zsh/vendor-completions/_chancery \
    fish/fish/vendor_completions.d/chancery.fish; do
    file=$root/usr/share/${shell#*/}
    mkdir -p "$(dirname "$file")"
    "$chancery" completions "${shell%%/*}" >"$file"
done

# ── The tarball, for systems without dpkg ────────────────────────────────────
name=chancery-$version-$machine
mkdir "$work/$name"
cp -R "$root/usr/." "$work/$name"
cp LICENSE "$work/$name/"
cp deploy/systemd/* "$work/$name/lib/systemd/system/"
rm -r "$work/$name/sbin" "$work/$name/share/man/man8"
pack -C "$work" -c "$name" | gzip -n -$gzip_level >"$out/$name.tar.gz"

# ── Debian ───────────────────────────────────────────────────────────────────
mkdir "$root/DEBIAN"
installed=$(du -sk --exclude=DEBIAN "$root" | cut -f1)
# Depend on at least the library versions that the binary was checked against.
depends=$(for library in $libraries; do
    printf '%s (>= %s), ' "$library" "$(dpkg-query -W -f '${Version}' "$library" | sed 's/-.*//')"
done)
cat >"$root/DEBIAN/control" <<CONTROL
Package: chancery
Version: $release
Architecture: $debian
Maintainer: The Chancery project <maintainers@chancery.invalid>
Installed-Size: $installed
Depends: ${depends}passwd
Recommends: ca-certificates
Section: net
Priority: optional
Description: replicated credential authority for AI agents
 A cluster of equal nodes, any of which issues short-lived, narrowly scoped
 credentials and checks them for revocation. Once a revocation is acknowledged,
 no node honours the credential again.
 .
 After installation, chancery-found(8) creates a cluster on this machine.
CONTROL
for script in preinst postinst prerm postrm; do install -m 0755 "$here/$script" "$root/DEBIAN/$script"; done
dpkg-deb --root-owner-group -Z$deb_compression -z$deb_level --build "$root" "$out/chancery_${release}_$debian.deb" >/dev/null

# ── The OCI image (image-spec 1.1), which `docker load` also accepts ─────────
$here/image.sh "$chancery" "$work/image" "$architecture" "$version" \
    "$root/usr/share/doc/chancery"
pack -C "$work/image" -cf "$out/chancery-$version-image.tar" .

# ── The software bill of materials ───────────────────────────────────────────
$here/bill-of-materials.sh "$version" "$libraries" >"$out/chancery-$version.spdx"

# ── A repository for apt ─────────────────────────────────────────────────────
apt=$out/apt
mkdir -p "$apt/pool" "$apt/dists/stable/main/binary-$debian"
cp "$out"/*.deb "$apt/pool/"
(
    cd "$apt"
    apt-ftparchive packages pool >"dists/stable/main/binary-$debian/Packages"
    gzip -9nk "dists/stable/main/binary-$debian/Packages"
    apt-ftparchive -o APT::FTPArchive::Release::Origin=Chancery \
        -o APT::FTPArchive::Release::Suite=stable \
        -o APT::FTPArchive::Release::Codename=stable \
        -o APT::FTPArchive::Release::Components=main \
        -o "APT::FTPArchive::Release::Architectures=$debian" release dists/stable >"$work/Release"
    mv "$work/Release" dists/stable/Release
    if [ -n "${CHANCERY_SIGNING_KEY:-}" ]; then
        gpg --batch --yes --local-user "$CHANCERY_SIGNING_KEY" --clearsign \
            --output dists/stable/InRelease dists/stable/Release
        gpg --batch --yes --export "$CHANCERY_SIGNING_KEY" >chancery.gpg
    else
        say "the repository is not signed: set CHANCERY_SIGNING_KEY to the name of a GPG key"
    fi
)
(cd "$out" && sha256sum -- *.deb *.tar.gz *.tar *.spdx >SHA256SUMS)
say "$out contains:"
(cd "$out" && du -h -- *.* apt) >&2
