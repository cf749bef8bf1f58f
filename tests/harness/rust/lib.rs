//! The shared code of the tests that run real processes: the `chancery` binary as an operator runs
//! it, nodes that can be killed and started again, and callers that use the SDK.
//!
//! Everything goes through the command line, the public API and the files that an operator sees.
//! Tests that need a node's internals are in `tests/verification/internals`.

pub mod agent;
pub mod attacks;
mod background;
pub mod balancer;
pub mod browser;
pub mod bucket;
pub mod calls;
pub mod chancery;
pub mod cluster;
pub mod collector;
pub mod delegation;
pub mod directory;
pub mod enrolment;
pub mod exporter;
pub mod flood;
pub mod gateway;
pub mod history;
pub mod http;
pub mod https;
pub mod https_server;
pub mod interop;
pub mod issuer;
pub mod jwks;
pub mod kube_apiserver;
pub mod ledger;
pub mod load;
pub mod login_provider;
pub mod method;
pub mod nemesis;
pub mod network;
pub mod node;
pub mod oauth;
pub mod peer;
pub mod platform;
pub mod pool;
pub mod powercut;
pub mod preload;
pub mod released;
pub mod seeded_activity;
pub mod service;
pub mod small_disk;
pub mod soft_token;
pub mod spans;
pub mod stop;
pub mod tls;
pub mod trace;
pub mod transaction_tokens;
pub mod until;
pub mod verify;
