#!/bin/sh
# Runs the commands of the Kubernetes docs in the test cluster, and checks their effects. See run.sh.
#
#   scenario.sh [chart] [pool] [manifests] [released_chart] [migration]    by default, all five parts
#   scenario.sh install_and_stop_an_agent gateways             only the gateways
set -eu
project=$(cd "$(dirname "$0")/../../.." && pwd)
began=$(date +%s)
# shellcheck source=tests/drills/kubernetes/steps.sh
. "$project/tests/drills/kubernetes/steps.sh"
page=docs/operations/kubernetes-and-compose.md
example=examples/kubernetes/README.md
gateway_page=docs/operations/gateway.md
image=registry.example.org/chancery

log=$KUBE_STATE/log/scenario
exec 4>&1 >"$log" 2>&1
report() {
    [ $? -ne 0 ] || return 0
    tail -n 40 "$log"
    kubectl get pods --all-namespaces
    within logs deployment/chancery-admit --tail 20
    echo "The logs are in $KUBE_CACHE/logs."
}
trap 'report >&4 2>&1' EXIT

# The operator's directory, with the edits that the docs ask for.
new_directory() {
    cd "$(mktemp -d -p "$KUBE_STATE")"
    mkdir deploy examples
    cp -R "$project/deploy/helm" "$project/deploy/kubernetes" deploy
    cp -R "$project/examples/kubernetes" examples
    sed -i "s|image: chancery|image: $image:client|; s|https://chancery.example\"|https://chancery.example.org\"|" \
        examples/kubernetes/agent.yaml
    sed -i "s|newTag: .*|newName: $image\n    &|" deploy/kubernetes/kustomization.yaml
    printf 'patches: [{target: {kind: StatefulSet}, patch: "%s"}]\n' \
        '- {op: replace, path: /spec/template/spec/containers/0/resources/requests/cpu, value: 50m}' \
        >>deploy/kubernetes/kustomization.yaml
    export CHANCERY_PROFILE="$PWD/chancery-profile"
}
ln -s "$CHANCERY_BIN" "$KUBE_STATE/bin/chancery"
installed_tag=$(sed -n 's/^appVersion: //p' "$project/deploy/helm/chancery/Chart.yaml")
upgraded_tag=$(sed -n 's/^helm upgrade .*image.tag=//p' "$project/$page")
[ "$installed_tag" != "$upgraded_tag" ] || fail "$page must upgrade to a later tag than $installed_tag"
"$project/tests/drills/kubernetes/images.sh" "$CHANCERY_BIN" $image:client "$image:$installed_tag" "$image:$upgraded_tag"

install_the_chart() {
    new_directory
    installing=$(date +%s)
    docs $page Install 1
    docs $page Install 2
    forwarding=$!
    eventually has_voters 3
    ok "three voters, $(($(date +%s) - installing)) s after helm install"
}

# Installs the chart, enrols the example agent, and suspends it.
install_and_stop_an_agent() {
    install_the_chart
    docs $example 'An agent on Kubernetes' 1
    token_request() {
        kubectl --namespace prod exec deployment/helper --container helper -- \
            curl --silent --unix-socket /run/chancery/workload.sock 'http://localhost/token?resource=http://ledger.prod'
    }
    has_token() { token_request | grep -q access_token; }
    is_refused() { token_request | grep -i suspend; }
    eventually has_token
    docs $example 'An agent on Kubernetes' 2
    eventually is_refused
    ok "the example agent got a token and was stopped, $(($(date +%s) - installing)) s after helm install"
    kubectl delete namespace prod --wait=false

    for object in configmap/chancery-join pod/chancery-1 secret/chancery-ca; do
        for verb in create patch update delete; do
            ! within auth can-i $verb $object --as system:serviceaccount:chancery:chancery || fail "nodes can $verb $object"
        done
    done
    keys=$(secrets chancery-ca chancery-sealing-key chancery-admit)
}

# An agent on this machine calls a mock API through the gateways' Service, while their pods are replaced.
gateways() {
    python3 "$project/tests/harness/python/mock_apis.py" mock 10.99.0.1 >mock.log 2>&1 &
    mock=$!
    eventually grep -q ready mock.log
    within create configmap mock --from-file mock/ca.pem
    helm upgrade chancery deploy/helm/chancery -n chancery --reuse-values \
        --set 'gateway.upstreamCaConfigMap=mock,gateway.args={--connect-to=api.github.com:443=10.99.0.1:8443}' \
        --set 'gateway.egressPorts={8443},gateway.resources.requests.cpu=50m'
    eventually forward
    chancery gateway init gateway
    chancery gateway add gateway --public-key gateway/identity.pub --address chancery-gateway.chancery.svc:7443
    echo example-token-1 | chancery connection add github --preset github --secret-file - --sealing-key gateway/sealing-key.pub
    chancery allow triage 'connection:github GET /repos/acme/'
    docs $gateway_page 'On Kubernetes'
    within rollout status deployment/chancery-gateway --timeout 5m

    printf 'nameserver 10.99.0.1\nsearch cluster.local\noptions ndots:5\n' >resolv.conf
    mount --bind resolv.conf /etc/resolv.conf
    as_agent() { chancery agent run triage --endpoint chancery.chancery.svc:7411 -- "$@"; }
    api=https://api.github.com/repos/acme/app
    eventually as_agent curl -fsS $api/issues
    as_agent curl -fsSN $api/events >events &
    stream=$!
    as_agent sh -ec "until [ -e mock/finish ]; do curl -fsS $api/issues; sleep 0.2; done" >answers &
    calls=$!
    eventually test -s events -a -s answers
    within rollout restart deployment/chancery-gateway
    within rollout status deployment/chancery-gateway --timeout 5m
    # Twice the default grace period of a pod.
    enough=$(($(grep -c more events) + 60))
    has_streamed() { [ "$(grep -c more events)" -ge $enough ] || ! kill -0 $stream; }
    eventually has_streamed
    touch mock/finish
    { wait $stream && grep -q 'data: done' events; } || fail 'the restart cut a stream'
    wait $calls || fail 'a call failed during the restart'
    ok "restarted the gateways: $(wc -l <answers) calls, 0 failed, and an open stream finished a minute later"
    umount /etc/resolv.conf
    kill $mock
    helm upgrade chancery deploy/helm/chancery -n chancery --reuse-values --set gateway.enabled=false
}

# Scaling, a lost volume and an upgrade.
change_under_load() {
    start_load
    for round in 'new volumes' 'the volumes of the removed nodes'; do
        docs $page Scale 1
        eventually has_voters 5
        docs $page Scale 2
        eventually has_voters 3
        no_mint_failed "scaled 3, 5, 3 with $round"
    done
    ls -d "$(volume_of data-chancery-4)"/removed-*/data
    ! within logs deployment/chancery-admit | grep 'is gone' || fail 'a pod stopped before its node was removed'

    lost=$(number_of chancery-1)
    docs $page 'Replace a lost volume'
    eventually is_replaced chancery-1 "$lost"
    eventually has_voters 3
    no_mint_failed 'replaced a lost volume'
    within logs chancery-1 | grep 'this node can issue certificates to agents' || fail "the new node's CA was not certified"

    nodes=$(members)
    docs $page Upgrade
    within rollout status statefulset/chancery --timeout 10m
    eventually has_voters 3
    no_mint_failed 'upgraded to another image tag'
    init_has_finished
    [ "$(members)" = "$nodes" ] || fail 'the upgrade changed the members'
    [ "$(secrets chancery-ca chancery-sealing-key chancery-admit)" = "$keys" ] || fail 'a Secret has changed'
    within delete pod load
}

# Enables the pool and scales it. The test cluster has no metrics API, so the autoscaler only enforces its minimum.
pool() {
    # Enabling the pool adds `connection_max_age_seconds` if it is missing, and that restarts the nodes. Set
    # it at install time to avoid the restart.
    more_values='settings=connection_max_age_seconds = 10'
    install_the_chart
    more_values=
    # Shorten the JWKS cache time, so that new pods become ready within seconds.
    chancery settings set --jwks-max-age 1s
    start_load
    docs $page 'Add a replica pool'
    eventually has_replicas 1

    within scale deployment/chancery-pool --replicas 4
    eventually has_replicas 4
    replicas=$(chancery node list --endpoint localhost:7411 --output json | jq -c 'map(select(.pool == "kubernetes").number)')
    [ "$(endpoints_of chancery) $(endpoints_of chancery-nodes)" = '7 3' ] || fail 'a Service selects the wrong pods'
    eventually has_more_runs $(($(load_runs) + 1))
    within scale deployment/chancery-pool --replicas 0
    eventually has_replicas 0
    no_mint_failed 'enabled the pool, and scaled it to 1, 4 and 0 replicas'

    printf 'nameserver 10.99.0.1\nsearch cluster.local\noptions ndots:5\n' >resolv.conf
    mount --bind resolv.conf /etc/resolv.conf
    chancery export - --state pool-export --once --only mints >mints
    umount /etc/resolv.conf
    ! grep '"table":"gaps"' mints || fail 'a replica left without handing over its issuance log'
    minted=$(jq --slurp --argjson replicas "$replicas" 'map(select(.node | IN($replicas[]))) | length' mints)
    [ "$minted" -gt 0 ] || fail 'the replicas got no load'
    ok "the replicas minted $minted tokens, which were exported after they had left"
    uninstall
}

# Takes a backup, moves the root key out of Kubernetes, and admits a pod from this machine.
back_up_and_move_the_root_key() {
    within create --filename - <<END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: backups}
spec: {accessModes: [ReadWriteOncePod], resources: {requests: {storage: 1Gi}}}
END
    docs $page 'Back up'
    for backup in "$(volume_of backups)"/*.age; do chancery backup verify "$backup" --key backup.key; done
    ok 'the CronJob wrote a backup that verifies'

    eventually forward
    docs $page 'Move the root key out of Kubernetes' 1
    lost=$(number_of chancery-1)
    docs $page 'Replace a lost volume'
    docs $page 'Move the root key out of Kubernetes' 2
    is_replaced chancery-1 "$lost" || fail 'admit exited before it had replaced the node'
    eventually has_voters 3
    ok 'moved the root key out, and replaced a lost volume from outside'
    uninstall
}

export_logs() {
    within create --filename - <<END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: history}
spec: {accessModes: [ReadWriteOncePod], resources: {requests: {storage: 1Gi}}}
END
    docs $page 'Export the logs'
    has_files() { find "$(volume_of history)/audit" -name '*.parquet' | grep -q .; }
    eventually has_files
    within delete pod chancery-export-0
    has_resumed() { within logs chancery-export-0 | grep '"resuming":true'; }
    eventually has_resumed
    ok 'the exporter wrote to a volume, and resumed in a new pod'
}

chart() {
    install_and_stop_an_agent
    gateways
    change_under_load
    export_logs
    back_up_and_move_the_root_key
}

# Kustomize, with the root key outside.
manifests() {
    new_directory
    docs $page 'Create the cluster from your machine'
    eventually has_voters 3
    mkdir elsewhere
    ! (cd elsewhere && ../deploy/kubernetes/admit.sh chancery-0 --trust-domain other.org --issuer-url https://other.org \
        --operator bob) || fail 'init created a second cluster'
    deploy/kubernetes/admit.sh chancery-1
    ok 'created a cluster with Kustomize, from outside'
    uninstall
}

# Installs the chart and the binary of the commit $1, and admits its nodes from outside.
install_release() {
    released=$1
    new_directory
    mkdir released
    git -C "$project" archive "$released" deploy/helm deploy/kubernetes | tar -x -C released
    "$project/tests/drills/kubernetes/images.sh" "${CHANCERY_RELEASED:?}/$released/chancery" $image:released
    kubectl create namespace chancery
    within create secret generic chancery-sealing-key --from-literal=sealing-key="$(openssl rand -hex 32)"
    helm install chancery released/deploy/helm/chancery -n chancery --set image.repository=$image,image.tag=released \
        --set pod.affinity=null
    released_admit() { PATH="$CHANCERY_RELEASED/$released:$PATH" released/deploy/kubernetes/admit.sh "$@"; }
    eventually released_admit chancery-0 --trust-domain example.org --issuer-url https://chancery.example.org --operator alice
    for pod in chancery-1 chancery-2; do eventually released_admit $pod; done
    eventually has_ready_pods chancery 3
}

# A rolling upgrade from the latest release's chart.
released_chart() {
    install_release "${LATEST_RELEASE:?}"
    eventually has_voters 3
    nodes=$(members)
    keys=$(within get secret chancery-sealing-key --output json)

    docs $page Upgrade
    within rollout status statefulset/chancery --timeout 10m
    # An upgrade must keep the existing cluster, even with the values that would create one.
    helm upgrade chancery deploy/helm/chancery -n chancery --reuse-values --set cluster.trustDomain=other.org,admit.enabled=true
    init_has_finished
    ! within get secret chancery-ca || fail 'the chart created a second cluster'
    [ "$(within get secret chancery-sealing-key --output json)" = "$keys" ] || fail 'the sealing key has changed'
    eventually has_voters 3
    [ "$(members)" = "$nodes" ] || fail 'the upgrade changed the members'

    docs $page 'Move the root key into Kubernetes'
    lost=$(number_of chancery-1)
    docs $page 'Replace a lost volume'
    eventually is_replaced chancery-1 "$lost"
    eventually has_voters 3
    ok "upgraded the chart and the nodes of $released, and enabled automatic admission"
    uninstall
}

# A migration from the first release that had a chart.
migration() {
    install_release "${FIRST_CHART:?}"
    (PATH="$CHANCERY_RELEASED/$released:$PATH" && hash -r && eventually forward &&
        chancery owner add before-the-migration --endpoint localhost:7411 && stop_forwarding)
    docs $page 'Migrate from an older release'
    eventually has_voters 3
    chancery owner list --endpoint localhost:7411 | grep before-the-migration || fail 'the migration lost a change'
    ok "migrated the nodes of $released"
    uninstall
}

everything() {
    chart
    pool
    manifests
    released_chart
    migration
    all_blocks_ran $page $example $gateway_page || fail 'a marked code block was not run'
}

[ $# -gt 0 ] || set -- everything
for part; do $part; done
