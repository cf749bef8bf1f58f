# shellcheck shell=bash

## Run the Kubernetes docs in a real one-machine cluster (needs root)
drill-kubernetes() {
    need binary released
    export FIRST_CHART=def14724
    tests/releases/build.sh "$CHANCERY_RELEASED" $FIRST_CHART
    with_binary tests/drills/kubernetes/run.sh "$TARGET-kubernetes"
}
