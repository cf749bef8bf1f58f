# shellcheck shell=bash

## Run the Kubernetes docs in a real one-machine cluster (needs root)
drill-kubernetes() {
    need binary released
    with_binary tests/drills/kubernetes/run.sh "$TARGET-kubernetes"
}
