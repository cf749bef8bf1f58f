//! The protobuf messages of clients and nodes, of the log and of the data on disk, generated from
//! `proto/`.
//!
//! This crate has no rules: the crates that use a message decide what it means.
//!
//! - [`v1`]: the public API. Its types gain fields and variants in any release.
//! - [`peer`]: node to node.
//! - [`log`]: the entries of the Raft log and the rows of the state tables.
//! - [`headers`], [`reasons`]: header names and reason codes that clients and nodes share.

#![forbid(unsafe_code)]

mod call_details;
#[doc(hidden)]
pub mod cause;
mod check_stream;
#[doc(hidden)]
pub mod cluster_version;
pub mod headers;
mod redaction;

/// Nested like the protobuf packages, since the generated code refers to other packages by this
/// path.
#[allow(missing_docs, clippy::all, rust_2018_idioms)]
mod chancery {
    pub mod v1 {
        tonic::include_proto!("chancery.v1");
    }
    pub mod peer {
        pub mod v1 {
            tonic::include_proto!("chancery.peer.v1");
        }
    }
    pub mod log {
        pub mod v1 {
            tonic::include_proto!("chancery.log.v1");
        }
    }
}

pub use chancery::{log::v1 as log, peer::v1 as peer, v1};
pub use chancery_reasons as reasons;
#[doc(hidden)]
pub use check_stream::EncodedCheckStreamRequest;

include!(concat!(env!("OUT_DIR"), "/rpcs.rs"));

/// The name of a probable operation of which only a resource is known.
#[doc(hidden)]
pub const UNKNOWN_OPERATION: &str = "unknown";

/// Descriptors of the public API, for reflection and for tests that cover every method.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/chancery.v1.bin"));

/// Descriptors of the protocol between nodes, for tests that cover every method.
pub const PEER_FILE_DESCRIPTOR_SET: &[u8] =
    include_bytes!(concat!(env!("OUT_DIR"), "/chancery.peer.v1.bin"));
