#!/bin/sh
# Functions for scenario.sh.
: "${KUBE_STATE:?start the scenario with make drill NAME=kubernetes}" "${project:?}"

fail() {
    echo "failed: $*" >&2
    exit 1
}
ok() { echo "ok ($(($(date +%s) - ${began:?})) s): $*" >&4; }
eventually() {
    deadline=$(($(date +%s) + 300))
    until "$@"; do
        [ "$(date +%s)" -lt $deadline ] || fail "timed out: $*"
        sleep 1
    done
}
within() { kubectl --namespace chancery "$@"; }

# ── The commands in the docs ─────────────────────────────────────────────────
marker='<!-- run by tests/drills/kubernetes/scenario.sh -->'
# docs PAGE HEADING [N]: runs the Nth marked code block below a heading, in this shell.
docs() {
    block=$(awk -v marker="$marker" -v heading="$2" -v wanted="${3:-1}" '
        /^```/ { inside = !inside; if (!inside) chosen = 0; next }
        inside { if (chosen) print; next }
        /^#+ / { sub(/^#+ /, ""); below = ($0 == heading) }
        below && $0 == marker { chosen = (++count == wanted) }' "$project/$1")
    [ -n "$block" ] || fail "$1 has no code block ${3:-1} below \"$2\""
    echo "$1 $2 ${3:-1}" >>"$KUBE_STATE/blocks"
    printf '%s\n' "$block"
    eval "$block"
}
all_blocks_ran() {
    [ "$(sort -u "$KUBE_STATE/blocks" | wc -l)" -eq "$(cd "$project" && cat "$@" | grep -cxF "$marker")" ]
}
# Wraps helm to lower the CPU request on install, because five nodes would not fit on a small machine. The
# only other change to the documented commands is that `more_values` is appended.
helm() {
    case $1 in
    install) command helm "$@" --set "resources.requests.cpu=50m${more_values:+,$more_values}" ;;
    *) command helm "$@" ;;
    esac
}

# ── The Chancery cluster ─────────────────────────────────────────────────────
# A forwarded port closes when its pod is replaced.
forward() {
    ! chancery whoami --endpoint localhost:7411 --timeout 2s >/dev/null 2>&1 || return 0
    stop_forwarding
    kubectl --namespace chancery port-forward service/chancery 7411 >/dev/null 2>&1 &
    forwarding=$!
    chancery whoami --endpoint localhost:7411 --timeout 5s >/dev/null 2>&1
}
stop_forwarding() {
    [ -z "${forwarding:-}" ] || { kill "$forwarding" && wait "$forwarding"; } 2>/dev/null || true
    forwarding=
}
# The members, such as `chancery-0=1 chancery-1=2`. A node that is not a voter has a question mark.
members() {
    forward && chancery node list --endpoint localhost:7411 --output json |
        jq -r 'sort_by(.name) | map("\(.name)=\(.number)\(if .standing == "voter" then "" else "?" end)") | join(" ")'
}
# has_voters N: the members are N voters, and their pods are the only ones, and are ready.
has_voters() {
    [ "$(members | sed 's/=[0-9]*//g')" = "$(seq -s ' ' -f chancery-%g 0 $(($1 - 1)))" ] && has_ready_pods chancery "$1"
}
# has_replicas N: the pool has N members, and N pods, which are ready.
has_replicas() {
    forward && [ "$(chancery pool list --endpoint localhost:7411 --output json | jq '.[0].replicas')" = "$1" ] &&
        has_ready_pods chancery-pool "$1"
}
# has_ready_pods NAME N: the application NAME has exactly N pods, and all are ready.
has_ready_pods() {
    within get pods --selector "app.kubernetes.io/name=$1" --output json |
        jq -e --argjson count "$2" '.items | length == $count and
            all(.metadata.deletionTimestamp == null and .status.containerStatuses[0].ready)' >/dev/null
}
endpoints_of() {
    within get endpointslices --selector "kubernetes.io/service-name=$1" --output json | jq '[.items[].endpoints[]] | length'
}
number_of() { members | sed -n "s/.*$1=\([0-9]*\).*/\1/p"; }
# is_replaced POD NUMBER
is_replaced() { now=$(number_of "$1") && [ -n "$now" ] && [ "$now" != "$2" ]; }
# The directory on this machine of a PersistentVolumeClaim.
volume_of() {
    kubectl get pv "$(within get pvc "$1" --output 'jsonpath={.spec.volumeName}')" --output 'jsonpath={.spec.local.path}'
}
secrets() { within get secret "$@" --output json | jq -c '.items[] | [.metadata.uid, .data]' | sha256sum; }
init_has_finished() { within wait --for condition=complete --timeout 5m job --selector app.kubernetes.io/managed-by=Helm; }
uninstall() {
    stop_forwarding
    kubectl delete namespace chancery
    kubectl delete clusterrolebinding chancery-token-review
}

# ── A steady load from a pod ─────────────────────────────────────────────────
start_load() {
    within create secret generic load --from-file "$CHANCERY_PROFILE"
    within create --filename "$project/tests/drills/kubernetes/load.yaml"
    within wait --for condition=Ready --timeout 2m pod/load
    counted=0
}
load_runs() { within logs load | grep -c '^end' || true; }
has_more_runs() { [ "$(load_runs)" -gt "$1" ]; }
# Prints the mints since the last call, and fails if one failed.
no_mint_failed() {
    eventually has_more_runs "$(load_runs)"
    within logs load | awk -v skipped="$counted" 'runs >= skipped { run = run $0 "\n" }
        /^end/ { runs++; printf "%s", run; run = "" }' >"$KUBE_STATE/load"
    counted=$((counted + $(grep -c '^end' "$KUBE_STATE/load")))
    cat "$KUBE_STATE/load"
    ! grep -q '^end [^0]' "$KUBE_STATE/load" || fail "$1: the load generator failed"
    grep -v '^end' "$KUBE_STATE/load" | jq --slurp 'map(.answered) | add' >"$KUBE_STATE/minted"
    failed=$(grep -v '^end' "$KUBE_STATE/load" | jq --slurp 'map(.failed[]) | add // 0')
    ok "$1: $(cat "$KUBE_STATE/minted") mints, $failed failed"
    [ "$failed" -eq 0 ] || fail "$1: mints failed"
}
