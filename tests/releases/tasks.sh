# shellcheck shell=bash

## Compile the Rust SDK with the oldest Rust that it supports
check-sdk-rust() {
    tests/releases/rust-sdk/oldest-rust.sh
}
