#!/bin/sh
# `make suite NAME=deploy-files`: validates every deployment file with the tools that will read it, and on real nodes.
#
#   deploy/check/check.sh TOOLS CHANCERY
set -eu
tools=$(cd "$1" && pwd)
chancery=$(readlink -f "$2")
cd "$(dirname "$0")"
[ ! -e "$tools/python/bin/go" ] || PATH="$PATH:$tools/python/bin"
ok() { printf 'ok: %s\n' "$1"; }

"$tools/promtool" check rules ../monitoring/alerts.yaml >/dev/null
"$tools/promtool" check config --syntax-only ../monitoring/prometheus.yaml >/dev/null
"$tools/promtool" test rules ../monitoring/alerts.test.yaml >/dev/null
ok "Prometheus takes the alerts, and each fires for what it names"

# Validates manifests against the schemas of the oldest and the newest supported Kubernetes version.
conforms() {
    cat >"$tools/objects.yaml"
    for release in 1.30 1.37; do
        "$tools/kubeconform" -strict -schema-location \
            "$tools/kubernetes-$release/{{ .ResourceKind }}{{ .KindSuffix }}.json" "$tools/objects.yaml"
    done
}
"$tools/kustomize" build ../kubernetes | conforms
"$tools/helm" lint --quiet --kube-version 1.30.0 ../helm/chancery
"$tools/helm" template chancery ../helm/chancery --kube-version 1.30.0 --namespace chancery \
    --set discovery.s3=s3://issuer,discovery.envSecret=bucket \
    --set cluster.trustDomain=example.org,backup.publicKey=age1,backup.s3=s3://backups/,backup.envSecret=bucket | conforms
"$tools/helm" lint --quiet --kube-version 1.30.0 ../helm/chancery --set gateway.enabled=true
"$tools/helm" template chancery ../helm/chancery --kube-version 1.30.0 --namespace chancery \
    --set 'gateway.enabled=true,gateway.upstreamCaConfigMap=roots,gateway.env[0].name=NO_PROXY,export.volumeClaim=history' | conforms
"$tools/helm" template chancery ../helm/chancery --kube-version 1.30.0 --namespace chancery \
    --set 'admit.enabled=true,pool.enabled=true,pool.networks={10.244.0.0/16}' | conforms
ok "Kubernetes knows each field"

if command -v systemd-analyze >/dev/null 2>&1; then
    for unit in ../systemd/*.service; do
        systemd-analyze security --offline=true --threshold=20 --no-pager "$unit" >"$tools/exposure.txt" ||
            { cat "$tools/exposure.txt" && exit 1; }
        tail -n 1 "$tools/exposure.txt"
    done
    # systemd only warns about a misspelt setting, so any output is a failure.
    rm -rf "$tools/units"
    cp -R ../systemd "$tools/units"
    sed -i "s|/usr/local/bin/chancery|$chancery|" "$tools"/units/*
    if systemd-analyze verify "$tools"/units/* 2>&1 | grep .; then exit 1; fi
    ok "systemd accepts the units"
else
    ../../tests/harness/scripts/skip.sh "systemd units: systemd-analyze is not installed"
fi

# The tests run in their own network namespace, so their nodes can use the default ports.
go test -vet=off -c -o "$tools/check.test" .
DEPLOY_TOOLS=$tools PROMETHEUS_BIN=$tools/prometheus CHANCERY_BIN=$chancery ../../tests/harness/scripts/report-skips.sh deploy \
    unshare --map-root-user --net sh -c 'ip link set lo up && exec "$0" -test.v' "$tools/check.test"
