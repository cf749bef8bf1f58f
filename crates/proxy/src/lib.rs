//! The loopback proxy of `agent run`, which sends a program's requests to a gateway.

#![forbid(unsafe_code)]
