# shellcheck shell=bash

## Replace the root CA, silence DNS, move nodes and pause services under four SDKs; then run 2,000 verifiers: PART=changes or replicas
drill-surroundings() {
    need binary
    tests/clients/surroundings/install.sh "$TARGET/surroundings"
    cargo build --workspace --bin drill-program
    ln -sf "$TARGET/debug/drill-program" "$TARGET/surroundings/rust"
    for part in ${PART:-changes replicas}; do
        TIMEOUT=90 in_namespaces surroundings "$part"
    done
}
