//! Counts the instructions, allocations and copied bytes of whole requests, from socket to socket.
//!
//! The servers are unmodified binaries under Callgrind. All of their threads are counted; the
//! kernel and the client are not.

mod callgrind;
mod layers;
mod profile;
mod servers;

pub use layers::{handles_commands, is_repeatable, layer_names};
pub use profile::{Cost, Profile};
pub use servers::{CountedCluster, CountedServers};
