#!/bin/sh
# Installs Kubernetes, Helm and a container runtime below a directory, from conda-forge and Debian: tools.sh CACHE
set -eu
cache=$1
scripts=$(dirname "$0")/../../harness/scripts
"$scripts/need.sh" curl:curl ip:iproute2 jq:jq openssl:openssl strip:binutils
"$scripts/install.sh" conda "$cache/k8s" kubernetes-server=1.34.3 kubernetes-client=1.34.3 kubernetes-node=1.34.3 \
    kubernetes-helm=4.2.0 etcd=3.4.16
"$scripts/install.sh" conda "$cache/dns" coredns=1.8.4
"$scripts/install.sh" deb "$cache/root" containerd runc busybox-static containernetworking-plugins iptables libip4tc2 \
    libip6tc2 libxtables12 conntrack libnetfilter-conntrack3 libnfnetlink0 libnftnl11
