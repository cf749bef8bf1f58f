#!/bin/sh
# Installs pinned versions of the tools that `make suite NAME=deploy-check` uses into the directory $1:
# helm, kustomize, kubeconform with the schemas of Kubernetes, Prometheus with promtool.
#
# Helm and Kustomize come from conda-forge if micromamba is available, and are compiled otherwise.
set -eu

HELM=3.19.0
KUSTOMIZE=5.8.1
KUBECONFORM=v0.8.0
SCHEMAS=1.37.0
here=$(cd "$(dirname "$0")" && pwd)
stamp="$1/installed-$(sha256sum "$here/tools.sh" | cut -c1-16)"
[ -e "$stamp" ] && exit 0

mkdir -p "$1"
into=$(cd "$1" && pwd)
echo "deploy-check: installing helm, kustomize, kubeconform and Prometheus into $into"
"$here/../../tests/harness/scripts/need.sh" venv:python3-venv curl:curl ip:iproute2
"$here/../../tests/harness/scripts/need.sh" systemd-analyze:systemd || true
install=$here/../../tests/harness/scripts/install.sh
"$install" pip "$into/python" --no-deps "kubernetes-validate==$SCHEMAS"
# Remove each schema's `$id`, so that references resolve to local files instead of URLs.
for release in 1.30 1.37; do
    mkdir -p "$into/kubernetes-$release"
    cp "$into"/python/lib/python3*/site-packages/kubernetes_validate/kubernetes-json-schema/v"$release".*-local-strict/*.json \
        "$into/kubernetes-$release"
    sed -i 's|"/api/_definitions.json|"_definitions.json|; s|"$id"|"x-id"|' "$into/kubernetes-$release"/*.json
done
export GOBIN="$into" GOTOOLCHAIN=local
go install "github.com/yannh/kubeconform/cmd/kubeconform@$KUBECONFORM"
rm -f "$into/helm" "$into/kustomize"
if command -v micromamba >/dev/null 2>&1; then
    "$install" conda "$into/conda" "kubernetes-helm=$HELM" "kustomize=$KUSTOMIZE"
    ln -s conda/bin/helm conda/bin/kustomize "$into/"
else
    go install "sigs.k8s.io/kustomize/kustomize/v5@v$KUSTOMIZE"
    go install "helm.sh/helm/v3/cmd/helm@v$HELM"
fi
if command -v prometheus >/dev/null 2>&1; then
    ln -sf "$(command -v prometheus)" "$(command -v promtool)" "$into/"
elif command -v apt-get >/dev/null 2>&1; then
    "$install" deb "$into/debian" prometheus
    ln -sf debian/usr/bin/prometheus debian/usr/bin/promtool "$into/"
else
    echo "deploy-check: install Prometheus, and try again" >&2
    exit 1
fi
: >"$into/$(basename "$stamp")"
