//! Connections to outside APIs: sealed secrets, request targets, rules and refusals.

#![forbid(unsafe_code)]
