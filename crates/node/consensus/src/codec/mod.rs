//! Encodes and decodes the data in the log, on the disk and between peers, as `chancery.log.v1`.
//! Every stored message carries its version. A message of another version, or with a command or row
//! that this build does not know, is never skipped: it is an error that ends the process and tells
//! the operator to upgrade.
//!
//! The same code reads data from earlier builds, because fields are only ever added.

mod account;
mod agent;
mod answer;
mod audience;
mod budget;
mod command;
mod disk;
mod embedded;
mod finding;
mod gateway;
mod grant;
mod held_call;
mod history;
mod identity_provider;
mod instance;
mod meta;
mod outcome;
pub(crate) mod peer;
mod pending;
mod person;
mod pool;
mod price;
mod principal;
pub(crate) mod raft;
mod record;
mod records_head;
#[cfg(test)]
mod release_tests;
mod row;
#[cfg(test)]
pub(crate) mod samples;
mod scalar;
mod settings;
mod spec;
mod suspension;
mod trust_domain;
mod workload_ca;

use chancery_authority::CLUSTER_VERSION;
#[cfg(test)]
pub(crate) use command::command_digest;
pub(crate) use command::{decode_stamped, encode_stamped};
pub(crate) use disk::{
    AppliedRecord, decode_applied, decode_entry, decode_log_id, decode_vote, encode_applied,
    encode_entry, encode_log_id, encode_vote,
};
pub(crate) use history::{
    decode_amount, decode_history_entry, encode_amount, encode_history_entry,
};
pub(crate) use outcome::{
    decode_outcome, decode_proposal, encode_outcome, encode_proposal, encode_with_digest,
};
pub(crate) use row::{decode_row, encode_key, encode_row};

/// The version of every stored message that this build writes, and the only one
/// that it reads. Raised whenever an older build would misread what is written.
pub(crate) const VERSION: u32 = 1;

/// A stored message or one from a peer cannot be understood.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Undecodable {
    /// The message has a format version that this build cannot read, usually from a newer build.
    #[error(
        "{what} has format version {found}, but this build reads version {VERSION}: upgrade this \
         node to the build that the rest of the cluster runs"
    )]
    Version {
        /// The name of the message.
        what: &'static str,
        /// The version in the message.
        found: u32,
    },
    /// The cluster was raised to a version that only newer builds know.
    #[error(
        "the cluster was upgraded to version {found}, but this build supports versions up to \
         {CLUSTER_VERSION}: upgrade this node to the build that the rest of the cluster runs"
    )]
    ClusterVersion {
        /// The version of the cluster.
        found: u32,
    },
    /// A variant, such as a command or row type, that only a newer build knows.
    #[error(
        "{0} is of a kind that this build does not know: upgrade this node to the build that the \
         rest of the cluster runs"
    )]
    Unknown(&'static str),
    /// A required field is missing.
    #[error("{0} is missing: the data is damaged, or was written by a newer build")]
    Missing(&'static str),
    /// A field has an invalid value.
    #[error(
        "{what} cannot be read ({reason}): the data is damaged, or was written by a newer build"
    )]
    Invalid {
        /// The name of the field.
        what: &'static str,
        /// What is wrong with it.
        reason: String,
    },
    /// The bytes are not a valid protobuf message.
    #[error("the message is not valid protobuf ({0}): the data is damaged")]
    Protobuf(#[from] prost::DecodeError),
}

impl From<Undecodable> for std::io::Error {
    fn from(error: Undecodable) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

pub(crate) fn check_version(what: &'static str, found: u32) -> Result<(), Undecodable> {
    if found == VERSION {
        Ok(())
    } else {
        Err(Undecodable::Version { what, found })
    }
}

#[cfg(test)]
mod tests;
