//! Tests that need third-party programs, which `make setup NAME=interop` installs.

mod balancers;
mod envoy;
mod github_job;
mod kubernetes;
mod proxy;
mod sign_ins;
mod status_lists;
mod unrelated_clients;
