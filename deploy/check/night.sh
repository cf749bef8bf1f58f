#!/bin/sh
# Simulates a night on call by injecting one fault after another on three hosts. For each fault, it prints what
# `chancery doctor`, `chancery top` and the alerts report, runs the command that fixes the fault, and waits until
# none of them reports a problem.
#
#   deploy/check/night.sh CHANCERY TOOLS          (TOOLS: what tools.sh installed)
set -eu
# shellcheck source=deploy/check/hosts.sh
. "$(dirname "$0")/hosts.sh"
tools=$2

# ── Preloaded libraries that inject clock and disk faults ────────────────────
for fault in clock sync; do
    cc -shared -fPIC -O2 -o $fault.so "$checks/../../tests/harness/preload/$fault.c" -ldl
done
node_environment() {
    echo "LD_PRELOAD=$PWD/clock.so:$PWD/sync.so" \
        "CHANCERY_TEST_CLOCK=$PWD/$1.clock" "CHANCERY_TEST_SYNC=$PWD/$1.sync"
}
for n in 1 2 3; do
    set_ns node-$n.clock 0
    set_ns node-$n.sync 0
    # Keep the data in memory, so that only an injected fault can make a disk slow or full.
    mkdir node-$n
    mount -t tmpfs -o size=1400m tmpfs node-$n
done
found_cluster

# ── Prometheus, with the packaged alerts changed to fire at once ─────────────
quietly on operator service key prometheus
quietly on operator service add prometheus --audience https://prometheus.example.org \
    --public-key prometheus/identity.pub
cp chancery-profile/root.pem prometheus
# This cluster has no gateways.
sed "s|/etc/prometheus/chancery|$PWD/prometheus|; /job_name: gateway/,\$d" "$checks/../monitoring/prometheus.yaml" >prometheus.yaml
echo 'global: { scrape_interval: 1s, evaluation_interval: 1s }' >>prometheus.yaml
sed '/^ *for: /d' "$checks/../monitoring/alerts.yaml" >alerts.yaml
ip netns exec operator "$tools/prometheus" --config.file=prometheus.yaml --storage.tsdb.path=series \
    --web.listen-address=127.0.0.1:9090 --log.level=warn >>prometheus.log 2>&1 &
alerts() {
    ip netns exec operator curl --silent --fail http://127.0.0.1:9090/api/v1/alerts >alerts.json &&
        grep -q '"status":"success"' alerts.json
}
alert_fires() { alerts && grep -q "\"alertname\":\"$1\"" alerts.json; }
no_alert() { alerts && ! grep -q '"alertname"' alerts.json; }

# ── The faults ───────────────────────────────────────────────────────────────
doctor_says() { ! on operator doctor >doctor.txt 2>&1 && grep -q "$1" doctor.txt; }
is_well() { on operator doctor; }
indented() { sed 's/^/    /' "$1"; }

# notice FAULT TEXT ALERT: waits until `chancery doctor` prints TEXT and the alert fires.
notice() {
    printf '\n%s\n' "$1"
    eventually doctor_says "$2"
    eventually alert_fires "$3"
    printf '  $ chancery doctor\n'
    indented doctor.txt
    printf '  $ chancery top\n'
    on operator top >top.txt
    indented top.txt
    printf '  alert: %s\n' "$3"
}
# fix COMMAND…: runs the command, and waits until no problem is reported.
fix() {
    printf '  fixed by: %s\n' "$*"
    quietly "$@"
    eventually is_well
    eventually no_alert
}

# A node requests its issuing CA's certificate shortly after it joins, so the renewal is retried.
evening() { on operator workload-root renew && is_well && no_alert; }
eventually evening
ok "a quiet evening"

fallocate --length 1000M node-2/core.1234
notice 'The disk of node 2 fills.' 'disk' ChanceryDiskFills
fix rm node-2/core.1234

set_ns node-3.clock 90000
notice 'The clock of node 3 jumps.' 'clock' ChanceryClockWrong
fix set_ns node-3.clock 0

# Issue a certificate that is 80 days old, by setting back the clock of the issuing command.
set_ns past.clock -6912000000
long_ago() { env LD_PRELOAD="$PWD/clock.so" CHANCERY_TEST_CLOCK="$PWD/past.clock" "$@"; }
quietly long_ago "$chancery" node renew node-1.admission.json --san node-1.example.org --admission aged.json
quietly on node-1 join --dir node-1 aged.json
notice 'The certificate of node 1 is about to expire.' 'certificate' ChanceryCertificateExpires
fix on operator node renew --all

ip -n node-2 addr flush dev eth0
ip -n node-2 addr add 10.11.0.12/24 dev eth0
notice 'Node 2 gets another address, and DNS is not updated.' 'node-2' ChanceryNodeNotReady
fix name node-2.example.org 10.11.0.12

leader() { on operator node status --output json | sed -n 's/.*"leader": \([0-9]*\).*/\1/p' | head -n 1; }
another_leads() { [ "$(leader)" != "$slow" ]; }
slow=$(leader)
set_ns "node-$slow.sync" 200
notice "The disk of node $slow, the leader, becomes slow." 'disk' ChanceryDiskSlow
printf '  fixed by: on operator node transfer\n'
quietly on operator node transfer
eventually another_leads
# Remove the delay from the slow node's disk.
set_ns "node-$slow.sync" 0
eventually is_well
printf '\n'
ok "five faults, each detected and fixed"
