#!/bin/sh
# Installs Kubernetes, Helm and a container runtime below a directory, from conda-forge and Debian: tools.sh CACHE
set -eu
cache=$1
"$(dirname "$0")/../../harness/scripts/need.sh" curl:curl ip:iproute2 jq:jq openssl:openssl strip:binutils
conda() {
    prefix=$cache/$1 program=$2
    shift 2
    [ ! -e "$prefix/bin/$program" ] || return 0
    command -v micromamba >/dev/null || { echo 'make kubernetes needs micromamba on the PATH' >&2; exit 1; }
    micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "$@"
}
conda k8s kubelet kubernetes-server=1.34.3 kubernetes-client=1.34.3 kubernetes-node=1.34.3 kubernetes-helm=4.2.0 etcd=3.4.16
conda dns coredns coredns=1.8.4

# The packages are only unpacked, so that no service starts on this machine.
if [ ! -e "$cache/root" ]; then
    work=$(mktemp -d "$cache/download.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    cd "$work"
    download() {
        apt-get download -qq containerd runc busybox-static containernetworking-plugins iptables libip4tc2 libip6tc2 \
            libxtables12 conntrack libnetfilter-conntrack3 libnfnetlink0 libnftnl11
    }
    download 2>/dev/null || { apt-get update -qq && download; }
    for package in *.deb; do dpkg-deb --extract "$package" root; done
    mv root "$cache/root"
fi
