//! The gateway: a reverse proxy that attaches the secrets of connections to agents' requests.
//!
//! ```text
//! listener ─► request: admit the token, check rules and headers ─► credential ─► upstream
//!                 │ mcp: check the JSON-RPC message                                 │
//! agent ◄── body, websocket ◄── scrub: remove the secret ◄── response ◄─────────────┘
//! ```
//!
//! For a connection with a provider, `providers` fetches a short-lived credential instead.
//! `budgets` reserves a request's cost before it is sent, and settles it from the response.
//!
//! Each request is authorized by itself. Each upstream socket belongs to one token, and is reset
//! before the gateway acknowledges that token's revocation (`upstream::socket`). A node authorizes it
//! again before the token expires (`authorization`).

#![forbid(unsafe_code)]

mod agents;
mod authorization;
mod body;
mod budgets;
mod config;
mod connections;
mod credential;
mod error;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
#[allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing)]
pub mod fuzz_targets;
mod gateway;
mod health;
mod hygiene;
mod listener;
mod mcp;
mod providers;
mod refusals;
mod request;
mod scrub;
mod sealing_keys;
mod telemetry;
mod upstream;
mod websocket;
mod workers;

pub use config::{Config, Limits};
pub use error::Error;
pub use gateway::Gateway;
pub use ipnet::IpNet;
pub use sealing_keys::read_sealing_keys;
