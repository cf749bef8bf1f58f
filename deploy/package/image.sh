#!/bin/sh
# Builds an OCI image layout in a directory: image.sh BINARY DIRECTORY ARCHITECTURE VERSION NOTICES
#
# Two layers: the libraries that the binary is linked with and the root certificates, both from this machine,
# and the binary. It runs as a user of its own and writes nothing outside /var/lib/chancery.
set -eu
umask 022
binary=$1 image=$2 architecture=$3 version=$4 notices=$5
mkdir -p "$image/blobs/sha256"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
made=$(date -u -d "@$SOURCE_DATE_EPOCH" +%Y-%m-%dT%H:%M:%SZ)

# Adds standard input to the blobs; prints its digest and its size.
blob() {
    cat >"$work/blob"
    digest=$(sha256sum "$work/blob" | cut -d' ' -f1)
    size=$(stat -c %s "$work/blob")
    mv "$work/blob" "$image/blobs/sha256/$digest"
    printf '%s %s\n' "$digest" "$size"
}
layer() {
    tar --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" \
        --format=gnu -C "$1" -c . | blob
}

base=$work/base
mkdir -p "$base/etc" "$base/usr/lib" "$base/tmp" "$base/var/lib"
chmod 1777 "$base/tmp"
# Resolve the libraries as the image will, without ld.so.cache. That selects the distribution's libraries, which
# the Debian package and the bill of materials name, even if a newer compiler has installed its own.
loader=$(LC_ALL=C readelf --program-headers "$binary" | sed -n 's/.*interpreter: \(.*\)]/\1/p')
env -i "$loader" --inhibit-cache --list "$binary" >"$work/libraries"
grep -o '/[^ ]*' "$work/libraries" | while read -r library; do
    install -D "$(readlink -f "$library")" "$base$library"
done
printf 'root:x:0:0:root:/:/sbin/nologin\nchancery:x:7411:7411::/var/lib/chancery:/sbin/nologin\n' \
    >"$base/etc/passwd"
printf 'root:x:0:\nchancery:x:7411:\n' >"$base/etc/group"
# Resolve host names from /etc/hosts before DNS.
printf 'passwd: files\ngroup: files\nhosts: files dns\n' >"$base/etc/nsswitch.conf"
# Root certificates, for TLS connections to identity providers, federated trust domains and S3.
install -D -m 0644 /etc/ssl/certs/ca-certificates.crt "$base/etc/ssl/certs/ca-certificates.crt"
own=$work/own
install -D "$binary" "$own/usr/bin/chancery"
mkdir -p "$own/usr/share/doc"
cp -R "$notices" "$own/usr/share/doc/chancery"

layer "$base" >"$work/layers"
layer "$own" >>"$work/layers"
# Create the data directory in the image, so that a new volume is owned by the node's user.
mkdir -p "$work/data/var/lib/chancery"
chmod 0700 "$work/data/var/lib/chancery"
tar --sort=name --owner=7411 --group=7411 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" \
    --format=gnu -C "$work/data" -c var/lib/chancery | blob >>"$work/layers"

differences=$(awk '{ printf "%s\"sha256:%s\"", separator, $1; separator = "," }' "$work/layers")
layers=$(awk '{ printf "%s{\"mediaType\":\"application/vnd.oci.image.layer.v1.tar\",\"digest\":\"sha256:%s\",\"size\":%s}",
    separator, $1, $2; separator = "," }' "$work/layers")

config=$(printf '{"created":"%s","architecture":"%s","os":"linux","config":{"User":"7411:7411","ExposedPorts":{"7411/tcp":{},"7412/tcp":{}},"Env":["PATH=/usr/bin"],"Entrypoint":["/usr/bin/chancery"],"Cmd":["serve","--config","/var/lib/chancery/node.toml","--log-format","json"],"Volumes":{"/var/lib/chancery":{}},"WorkingDir":"/var/lib/chancery","StopSignal":"SIGTERM","Labels":{"org.opencontainers.image.title":"chancery","org.opencontainers.image.version":"%s","org.opencontainers.image.licenses":"Apache-2.0"}},"rootfs":{"type":"layers","diff_ids":[%s]},"history":[{"created":"%s","created_by":"libraries"},{"created":"%s","created_by":"chancery"},{"created":"%s","created_by":"data directory"}]}' \
    "$made" "$architecture" "$version" "$differences" "$made" "$made" "$made" | blob)
manifest=$(printf '{"schemaVersion":2,"mediaType":"application/vnd.oci.image.manifest.v1+json","config":{"mediaType":"application/vnd.oci.image.config.v1+json","digest":"sha256:%s","size":%s},"layers":[%s]}' \
    "${config% *}" "${config#* }" "$layers" | blob)
printf '{"schemaVersion":2,"mediaType":"application/vnd.oci.image.index.v1+json","manifests":[{"mediaType":"application/vnd.oci.image.manifest.v1+json","digest":"sha256:%s","size":%s,"annotations":{"org.opencontainers.image.ref.name":"%s","io.containerd.image.name":"docker.io/library/chancery:%s"}}]}' \
    "${manifest% *}" "${manifest#* }" "$version" "$version" >"$image/index.json"
printf '{"imageLayoutVersion":"1.0.0"}' >"$image/oci-layout"
# Docker before version 25 reads manifest.json instead of the OCI index.
files=$(awk '{ printf "%s\"blobs/sha256/%s\"", separator, $1; separator = "," }' "$work/layers")
printf '[{"Config":"blobs/sha256/%s","RepoTags":["chancery:%s"],"Layers":[%s]}]' \
    "${config% *}" "$version" "$files" >"$image/manifest.json"
