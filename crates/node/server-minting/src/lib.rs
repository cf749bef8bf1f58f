//! Issues tokens and certificates from a node's own state, and manages the keys that sign them.
//!
//! - [`tokens`]: authorizes and signs one mint, exchange or certificate.
//! - [`signing_keys`]: keys that exist only in the memory of this process.
//! - [`shared_key`]: the ES256 key that all nodes sign with, and its standbys.
//! - [`certificates`]: the node's issuing CA and its revocation list.
//! - [`status_lists`]: token status lists.
//! - [`log_heads`], [`checkpoint_key`]: commit the issuance log to the Raft log, and sign
//!   checkpoints of it.

#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

pub mod certificates;
pub mod checkpoint_key;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzz_targets;
mod issued;
pub mod log_heads;
pub mod shared_key;
pub mod signing_keys;
pub mod status_lists;
pub mod tokens;
