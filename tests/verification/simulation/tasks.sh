# shellcheck shell=bash

# The simulator is built from a copy of the sources that has deliberate bugs: see docs/internals/simulation.md.
copy_sources() {
    tests/verification/mutation/source.sh copy "$TARGET/simulation-source"
}

# on_copy COMMAND ARGUMENT…: runs a Cargo command on the simulator's crate in that copy.
on_copy() {
    copy_sources
    local wrapper=$PWD/tests/verification/simulation/rustc.sh
    CARGO_TARGET_DIR=$TARGET RUSTC_WRAPPER=$wrapper RUSTC_WORKSPACE_WRAPPER=$wrapper \
        cargo "$1" --manifest-path "$TARGET/simulation-source/Cargo.toml" -p chancery-simulation "${@:2}"
}

# Like `on_copy`, but without optimization, so that the build reuses the third-party crates that the tests and
# Clippy compiled.
on_unoptimized_copy() {
    need rocksdb
    on_copy "$1" -p chancery-features --bin chancery-simulation --config tests/verification/simulation/smoke.toml
}

# Builds the optimized simulator, and runs it with these arguments.
simulate() {
    need rocksdb-optimized
    on_copy build --quiet --profile simulation
    "$TARGET/simulation/chancery-simulation" "$@"
}

## Check that the patch with the simulator's deliberate bugs still applies to the sources
check-simulator-patch() {
    copy_sources
}

## Check that the simulator compiles
check-simulator() {
    on_unoptimized_copy check
}

## Build the simulator without optimization, as target/debug/chancery-simulation
setup-simulator() {
    on_unoptimized_copy build
}

## Replay one simulated cluster: SEED=1, ARGS='--trace --mutation …'
suite-sim() {
    simulate run --seed "${SEED:-1}" "$@"
}

## Simulate clusters under faults on all cores: HOURS=1
suite-sim-soak() {
    simulate soak --hours "${HOURS:-1}" "$@"
}

## Revert the disks of one cluster after another, without openraft's assertions: SEEDS=500
suite-sim-reverts() {
    need rocksdb
    CARGO_BUILD_BUILD_DIR=$TARGET on_copy build -p chancery-features --bin chancery-simulation \
        --config tests/verification/simulation/reverts.toml --target-dir "$TARGET/reverts"
    # shellcheck disable=SC2016 # The inner shell expands it.
    seq "${SEEDS:-500}" | xargs -P "$(nproc)" -I SEED sh -c \
        '"$0" scenario reverts:: --seed SEED || echo "seed SEED failed"' "$TARGET/reverts/debug/chancery-simulation" |
        awk '$1 == "passed" { seeds++; hours += $3 / 3600; next } { print; failed = 1 }
            END { printf "%d seeds passed, in %.1f simulated hours\n", seeds, hours; exit failed }'
}

## Inject each deliberate bug, and search for a simulation seed that exposes it: ARGS=names
suite-sim-hunt() {
    simulate hunt "$@"
}

## Run the simulator's scenarios and a few seeds, without optimization
suite-sim-smoke() {
    need setup-simulator
    local simulator=$TARGET/debug/chancery-simulation
    "$simulator" scenarios
    # Seed 67 covers a race: a node with a slow disk is still receiving a snapshot when its own Raft log
    # advances beyond that snapshot.
    "$simulator" run --seed 67
    "$simulator" run --seed 1 --joins 30 --nodes 12
    "$simulator" same --seconds 6 1 2 3
    "$simulator" soak --seeds 8 --seconds 15 --hours 0.1
}
