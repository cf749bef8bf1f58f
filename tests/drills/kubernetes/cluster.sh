#!/bin/sh
# PID 1 of the test cluster's namespaces: starts Kubernetes, and runs a command. See run.sh.
#
#   cluster.sh CACHE STATE COMMAND…
#
# NetworkPolicy objects are accepted, but not enforced.
set -eu
export KUBE_CACHE="$1" KUBE_STATE="$2"
shift 2
[ $$ -eq 1 ] || { echo 'start this script with run.sh' >&2; exit 2; }
debian=$KUBE_CACHE/root
export PATH="$KUBE_STATE/bin:$KUBE_CACHE/k8s/bin:$debian/usr/bin:$debian/usr/sbin:$PATH:/usr/sbin"
export KUBECONFIG="$KUBE_STATE/admin.conf" HOME="$KUBE_STATE/home"
unset HTTPS_PROXY https_proxy HTTP_PROXY http_proxy ALL_PROXY all_proxy KUBERNETES_SERVICE_HOST CHANCERY_PROFILE
directory=$PWD
cd "$KUBE_STATE"
mkdir bin cni home lib log pki

# ── A machine of its own ─────────────────────────────────────────────────────
hostname machine
mount -t tmpfs none /run
mount --bind lib /var/lib
mount --bind log /var/log
mount -t sysfs none /sys
mount -t tmpfs none /sys/fs/cgroup
while IFS=: read -r _ controllers _; do
    [ -n "$controllers" ] || continue
    mkdir "/sys/fs/cgroup/${controllers#name=}"
    case $controllers in name=*) options=none,$controllers ;; *) options=$controllers ;; esac
    mount -t cgroup -o "$options" none "/sys/fs/cgroup/${controllers#name=}"
done </proc/self/cgroup
# Only the network's settings belong to this namespace, so the others are read-only.
mount --bind /proc/sys/net /proc/sys/net
mount --rbind /proc/sys /proc/sys
mount -o remount,bind,ro /proc/sys
# The kubelet requires these sysctl values, so files with them are mounted over the real ones.
for setting in vm/overcommit_memory=1 kernel/panic=10 kernel/panic_on_oops=1; do
    file=$(mktemp -p /run)
    echo "${setting#*=}" >"$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
done
mount --make-rshared /

libraries=$debian/usr/lib/$(uname -m)-linux-gnu
for name in iptables iptables-save iptables-restore ip6tables ip6tables-save ip6tables-restore; do
    printf '#!/bin/sh\nLD_LIBRARY_PATH=%s XTABLES_LIBDIR=%s/xtables exec %s %s "$@"\n' \
        "$libraries" "$libraries" "$debian/usr/sbin/xtables-legacy-multi" $name >bin/$name
    chmod +x bin/$name
done
ip link set lo up
ip link add eth0 type veth peer name eth1
ip addr add 10.99.0.1/24 dev eth0
ip link set eth0 up
ip link set eth1 up
# Service addresses need a route. This one leads nowhere.
ip route add default via 10.99.0.2 dev eth0
echo 1 >/proc/sys/net/ipv4/ip_forward

# ── Credentials ──────────────────────────────────────────────────────────────
certificate() {
    printf '%s\n' "extendedKeyUsage=$3" "${4:-}" >pki/extensions
    openssl req -newkey rsa:2048 -nodes -keyout "pki/$1.key" -subj "$2" |
        openssl x509 -req -CA pki/ca.crt -CAkey pki/ca.key -days 2 -out "pki/$1.crt" -extfile pki/extensions
}
{
    openssl req -x509 -newkey rsa:2048 -nodes -keyout pki/ca.key -out pki/ca.crt -subj /CN=kubernetes -days 2
    certificate api /CN=kube-apiserver serverAuth \
        subjectAltName=IP:10.99.0.1,IP:10.96.0.1,DNS:kubernetes.default.svc,DNS:kubernetes.default.svc.cluster.local
    certificate admin /O=system:masters/CN=admin clientAuth
    certificate node /O=system:nodes/CN=system:node:machine clientAuth
    openssl genrsa -out pki/accounts.key 2048
    for user in admin node; do
        configure() { kubectl --kubeconfig $user.conf config "$@"; }
        configure set-cluster test --server https://10.99.0.1:6443 --certificate-authority pki/ca.crt --embed-certs
        configure set-credentials $user --client-certificate pki/$user.crt --client-key pki/$user.key --embed-certs
        configure set-context test --cluster test --user $user
        configure use-context test
    done
} >log/credentials 2>&1

# ── Kubernetes ───────────────────────────────────────────────────────────────
start() { "$@" >"log/${1##*/}" 2>&1 & }
await() {
    tries=0
    until "$@" >/dev/null 2>&1; do
        [ $((tries += 1)) -lt 180 ] || { echo "timed out: $*; see $KUBE_CACHE/logs" >&2; exit 1; }
        sleep 1
    done
}
cat >cni/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [
  {"type": "ptp", "ipam": {"type": "host-local", "subnet": "10.244.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
cat >containerd.toml <<END
version = 2
[plugins."io.containerd.internal.v1.opt"]
path = "$PWD/opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/pause:local"
restrict_oom_score_adj = true
disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "$debian/usr/lib/cni"
conf_dir = "$PWD/cni"
END
cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {x509: {clientCAFile: $PWD/pki/ca.crt}}
cgroupDriver: cgroupfs
failSwapOn: false
protectKernelDefaults: true
oomScoreAdj: $(cat /proc/self/oom_score_adj)
clusterDNS: [10.99.0.1]
clusterDomain: cluster.local
resolvConf: ""
volumePluginDir: $PWD/flex
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 50Mi}
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
END
# The DNS TTLs are kubeadm's defaults.
cat >Corefile <<END
.:53 {
    bind 10.99.0.1
    kubernetes cluster.local {
        kubeconfig $KUBECONFIG test
        ttl 30
    }
    cache 30
}
END
start etcd --data-dir etcd --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379
start containerd --config containerd.toml
start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address 10.99.0.1 \
    --service-cluster-ip-range 10.96.0.0/16 --tls-cert-file pki/api.crt --tls-private-key-file pki/api.key \
    --client-ca-file pki/ca.crt --authorization-mode Node,RBAC --enable-admission-plugins NodeRestriction \
    --service-account-issuer https://kubernetes.default.svc.cluster.local \
    --service-account-key-file pki/accounts.key --service-account-signing-key-file pki/accounts.key \
    --kubelet-client-certificate pki/admin.crt --kubelet-client-key pki/admin.key \
    --kubelet-preferred-address-types InternalIP
await kubectl get --raw /readyz
await ctr version
start kube-controller-manager --kubeconfig admin.conf --leader-elect=false --root-ca-file pki/ca.crt \
    --service-account-private-key-file pki/accounts.key --use-service-account-credentials --flex-volume-plugin-dir flex
start kube-scheduler --kubeconfig admin.conf --leader-elect=false
start kubelet --config kubelet.yaml --kubeconfig node.conf --node-ip 10.99.0.1
start kube-proxy --kubeconfig admin.conf --cluster-cidr 10.244.0.0/24 --conntrack-max-per-core 0 \
    --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0 --oom-score-adj 0
start "$KUBE_CACHE/dns/bin/coredns" -conf Corefile
await kubectl wait --for condition=Ready node/machine
await kubectl get serviceaccount default

# Released volumes are not used again, so there are more than the scenario has claims at any time.
for number in $(seq 27); do
    mkdir -p "volumes/$number/lost+found"
    cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$number}
spec:
  capacity: {storage: 20Gi}
  accessModes: [ReadWriteOncePod]
  local: {path: $PWD/volumes/$number}
  nodeAffinity:
    required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [machine]}]}]}
END
done | kubectl create --filename - >/dev/null

cd "$directory"
"$(dirname "$0")/images.sh" base
# This shell stays PID 1, and reaps the processes that the container runtime leaves to it.
"$@"
exit
