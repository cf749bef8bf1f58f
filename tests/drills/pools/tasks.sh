# shellcheck shell=bash

## Grow a pool to 30 replicas behind HAProxy and shrink it, three times, killing a third of the replicas each time
drill-pools() {
    need binary
    with_binary tests/drills/pools/run.sh "$TARGET/pools" churn
}

## Run one round of the pools drill, with six replicas
drill-pools-quick() {
    need binary
    with_binary tests/drills/pools/run.sh "$TARGET/pools" churn 1 6
}

## Upgrade, roll back, replace the root and restore a backup, with three voters and a pool behind HAProxy
drill-procedures() {
    need binary released
    with_binary tests/drills/pools/run.sh "$TARGET/pools" procedures "$CHANCERY_RELEASED/$LATEST_RELEASE/chancery"
}

## Measure how soon a new replica mints, with 100,000 registered agents
bench-pools() {
    need binary
    with_binary tests/drills/pools/run.sh "$TARGET/pools" startup
}
