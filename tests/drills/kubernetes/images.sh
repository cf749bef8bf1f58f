#!/bin/sh
# Builds container images and imports them into the test cluster, which has no registry.
#
#   images.sh base                   the sandbox image, and stand-ins for the busybox and curl images
#   images.sh BINARY NAME:TAG…       the image of `make package`, with this binary
set -eu
work=$(mktemp -d -p "${KUBE_STATE:?}")
trap 'rm -rf "$work"' EXIT
images() { ctr --namespace k8s.io images "$@" >/dev/null; }

# import_root NAME:TAG CONFIG: an image whose only layer is $work/root.
import_root() {
    tar -C "$work/root" -cf "$work/layer.tar" .
    jq --null-input --arg architecture "$(dpkg --print-architecture)" --argjson config "$2" \
        --arg layer "sha256:$(sha256sum "$work/layer.tar" | cut -d ' ' -f 1)" \
        '{os: "linux", $architecture, $config, rootfs: {type: "layers", diff_ids: [$layer]}}' >"$work/config.json"
    printf '[{"Config": "config.json", "RepoTags": ["%s"], "Layers": ["layer.tar"]}]' "$1" >"$work/manifest.json"
    tar -C "$work" -c config.json layer.tar manifest.json | images import -
}

if [ "$1" = base ]; then
    busybox=$(find "$KUBE_CACHE/root" -path '*/bin/busybox')
    install -D "$busybox" "$work/root/bin/busybox"
    for name in $("$busybox" --list | grep -vx busybox); do ln -s busybox "$work/root/bin/$name"; done
    import_root pause:local '{"User": "65535", "Entrypoint": ["/bin/sh", "-c", "trap exit TERM; sleep 999999 & wait"]}'
    import_root busybox:1.37-musl '{"Env": ["PATH=/bin"]}'
    install /usr/bin/curl "$work/root/bin/curl"
    for library in $(ldd /usr/bin/curl | grep -o '/[^ ]*'); do install -D "$library" "$work/root$library"; done
    import_root curlimages/curl:8.17.0 '{"Env": ["PATH=/bin"]}'
    exit
fi

strip -o "$work/chancery" "$1"
shift
mkdir "$work/notices"
SOURCE_DATE_EPOCH=1 sh "$(dirname "$0")/../../../deploy/package/image.sh" "$work/chancery" "$work/image" \
    "$(dpkg --print-architecture)" imported "$work/notices"
tar -C "$work/image" -c . | images import -
images tag --force docker.io/library/chancery:imported "$@"
