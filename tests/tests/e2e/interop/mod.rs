//! Tests that need third-party programs, which `make interop-tools` installs.

mod envoy;
mod unrelated_clients;
