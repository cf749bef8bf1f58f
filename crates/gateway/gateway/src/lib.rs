//! The gateway: a reverse proxy that attaches the secrets of connections to agents' requests.
//!
//! ```text
//! listener ─► request: admit, inspect, permit, reserve, attach the credential ─► upstream ─► dial
//!                                                                                   │
//! agent ◄── response, request::relay ◄── scrub: remove the secret ◄─────────────────┘
//! ```
//!
//! For a connection with a provider, `providers` fetches a short-lived credential instead.
//! `accounts` refreshes the tokens of connections that sign in with OAuth.
//! `held_calls` holds the calls that a person must approve.
//! `budgets` reserves a request's cost before it is sent, and `metering` reads what it used.
//!
//! Each request is authorized by itself. Each upstream socket belongs to one token, and is reset
//! before the gateway acknowledges that token's revocation (`dial::socket`). A node authorizes it
//! again before the token expires (`authorization`).

#![forbid(unsafe_code)]

mod accounts;
mod agents;
mod authorization;
mod body;
mod budgets;
mod config;
mod connections;
mod credential;
mod dial;
mod error;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
#[allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing)]
pub mod fuzz_targets;
mod gateway;
mod github;
mod health;
mod held_calls;
mod hygiene;
mod inflate;
mod issued;
mod listener;
mod mcp;
mod metering;
mod peers;
mod providers;
mod recording;
mod refusals;
mod request;
mod response;
mod scrub;
mod sealing_keys;
mod shared;
mod telemetry;
mod upstream;
mod websocket;
mod workers;

pub use config::{Config, Limits};
pub use error::Error;
pub use gateway::Gateway;
pub use ipnet::IpNet;
pub use sealing_keys::read_sealing_keys;
