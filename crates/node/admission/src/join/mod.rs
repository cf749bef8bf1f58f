//! Joining with a one-time token, without copying files.
//!
//! ```text
//!  new node                   a member                  operator's machine
//!     ◄───────────── JoinToken, typed or piped ──────────────┤
//!     ├─ join request, with a MAC ──► relays ────────────────► Root::sign, AddNode
//!     ◄────────────────────────────── relays ◄─ join bundle, signed by the root CA
//! ```
//!
//! The new node listens at the addresses that the token fixes, and the member connects to it. The
//! messages hold no secret and are authenticated end to end, so neither the member nor the network
//! is trusted. The first node of a cluster is contacted by the operator's machine directly.

mod connection;
mod messages;
#[cfg(test)]
mod tests;
mod token;

pub use connection::{JoinConnection, contact_joining_node};
pub use messages::JoinAnswer;
pub use token::{JOIN_TOKEN_PREFIX, JoinToken, JoinTokenError};
