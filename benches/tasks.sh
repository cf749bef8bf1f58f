# shellcheck shell=bash

# Benchmarks use a release build. BINARY=… measures another chancery binary, such as a packaged one.

# Runs cargo with two settings of the released packages: AWS-LC's CPU jitter entropy source, which development
# builds turn off in .cargo/config.toml, and the IFMA back end on x86-64.
release_cargo() {
    # shellcheck source=deploy/package/ifma.sh
    . deploy/package/ifma.sh
    AWS_LC_SYS_NO_JITTER_ENTROPY=0 CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_RUSTFLAGS=$IFMA_FLAG cargo "$@"
}

## Make the release build that the benchmarks measure, as target/release/chancery
setup-release() {
    need rocksdb-optimized
    [ -n "${BINARY-}" ] || release_cargo build --release -p chancery-cli
}

# measure PROGRAM ARGUMENT…: builds a program of this crate, and runs it against the measured binary.
measure() {
    need setup-release
    release_cargo build --release -p chancery-benches --bin "$1"
    [ -z "${BINARY-}" ] || CHANCERY_MEASURED=$(realpath "$BINARY")
    export CHANCERY_MEASURED
    "$TARGET/release/$1" "${@:2}"
}

# Split the variable PART, which selects the part of a benchmark to run, into an array of arguments.
read -ra part <<<"${PART-}"

## Compare each operation with its baseline (30 minutes); benches/README.md lists the values of PART
bench-baselines() {
    [ "${part[0]:-restart}" != restart ] || need released
    measure bench-report "$TARGET/bench" "${part[@]}"
}

## Measure how the cost of a mint, a check and a write grows with the cluster (an hour)
bench-growth() {
    measure bench-growth "$TARGET/bench"
}

## Measure the capacity of 1, 3, 5 and 9 nodes (15 minutes, needs root); PART=hour measures latency, and PART=heap memory
bench-scale() {
    measure bench-scale "$TARGET/bench" "${part[@]}"
}

## Check that the work for a call does not grow with 3, 9 and 25 nodes (5 minutes)
bench-counts() {
    need binary
    build_optimized --bin bench-scale
    with_binary "$OPTIMIZED/bench-scale" "$TARGET/bench" counts
}

build_minimal_server() {
    need rocksdb-optimized
    release_cargo build --release -p chancery-cli -p chancery-minimal
}

## Compare Chancery with a minimal server, and with SPIRE, Vault, Keycloak, nginx, etcd and Redis if installed: PART=tokens, oauth, fleet, streams, sdk, writes or checks
bench-peers() {
    build_minimal_server
    measure bench-peers "$TARGET/bench" "${part[@]}"
}

## Count the instructions, allocations and copies of whole requests by layer (needs valgrind): PART=mints, checks, introspections, writes or forwarded
bench-layers() {
    tests/harness/scripts/need.sh valgrind:valgrind
    build_minimal_server
    measure bench-layers "${part[@]}"
}

## Benchmark each step of a mint, a check and a write; STEPS=text selects steps by name
bench-steps() {
    need setup-release
    release_cargo bench -p chancery-benches --bench micro -- "${STEPS-}"
}

## Check the instruction counts of hot paths and whole requests against their budgets (needs valgrind); RECORD=1 resets the request budgets
bench-guard() {
    tests/harness/scripts/need.sh valgrind:valgrind || skip "bench-guard: valgrind is not installed"
    build_optimized --bin chancery --bin bench-guard
    if [ "${RECORD-}" = 1 ]; then "$OPTIMIZED/bench-guard" --record; else "$OPTIMIZED/bench-guard"; fi
}

## Measure how long a revoked token is still accepted, and write docs/reference/revocation-latency.md
bench-revocation() {
    [ -n "${BINARY-}" ] || need setup-release
    build_optimized --bin revoke-report
    CHANCERY_MEASURED=$(realpath "${BINARY:-$TARGET/release/chancery}") "$OPTIMIZED/revoke-report" --docs docs/reference
}
