//! How a node joins a cluster: the keys that it makes itself, its request file, and the join bundle
//! (admission file) that the operator returns.
//!
//! ```text
//!  on the node                     on the operator's machine
//!  NodeKeys ─► NodeRequest ──file──►  Root::sign, AddNode
//!     │                                     │
//!  InstalledNode ◄─ install ◄──file── Admission
//! ```
//!
//! Neither file holds a secret, and neither is trusted because of its origin: a request proves that
//! its maker held the node's private keys, and only the node with those keys accepts a join bundle.
//! The cluster serves registered nodes only: a join bundle file without its `AddNode` command gives
//! no access.
//!
//! With a [`JoinToken`], the request and the bundle travel over the network instead.

#![forbid(unsafe_code)]

mod admitted;
mod bootstrap;
mod document;
mod error;
#[cfg(any(test, fuzzing))]
#[allow(clippy::unwrap_used)]
#[doc(hidden)]
pub mod fuzz_targets;
mod installed;
mod issuing_ca_key;
mod join;
mod join_bundle_file;
mod node_keys;
mod pool_secret;
mod previous_root;
mod public_key;
mod renewal;
mod request;
mod root;
mod server_names;
#[cfg(test)]
mod tests;
mod workload_root;

pub use admitted::{AdmittedPeer, JoinBundle};
pub use bootstrap::{Bootstrap, BootstrapSettings, FirstOperator};
pub use chancery_authority::required_names;
pub use error::AdmissionError;
pub use installed::{
    Installation, InstalledNode, JOIN_BUNDLE_FILE, SERVER_CERTIFICATE_FILE, data_directory,
};
pub use issuing_ca_key::{ISSUING_CA_KEY_FILE, IssuingCaKey};
pub use join::{
    JOIN_TOKEN_PREFIX, JoinAnswer, JoinConnection, JoinToken, JoinTokenError, contact_joining_node,
};
pub use node_keys::{NodeKeys, PEER_KEY_FILE, SERVER_KEY_FILE};
pub use pool_secret::{PoolSecretFile, nominal_address};
pub use renewal::{ChainStage, Leaf, NodeCertificate, leads_to_root};
pub use request::NodeRequest;
pub use root::{NewRoot, ROOT_CERTIFICATE_FILE, ROOT_KEY_FILE, Root, SERVER_CERTIFICATE_DAYS};
pub use server_names::{SubjectName, host_of, missing_names};
pub use workload_root::{
    ISSUING_CA_DAYS, IssuingCa, WORKLOAD_ROOT_CERTIFICATE_FILE, WORKLOAD_ROOT_KEY_FILE,
    WorkloadRoot, crl_number, is_renewal_due,
};
