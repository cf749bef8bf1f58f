# shellcheck shell=bash

## Kill gateways and leaders during 1,000 calls that are approved once, and check that none is sent twice
drill-approvals() {
    need binary
    APPROVED_CALLS=1000 with_binary cargo test --workspace --test e2e approvals::kills -- --include-ignored --nocapture
}
