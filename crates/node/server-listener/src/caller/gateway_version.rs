//! Refuses a gateway that does not know the cluster version. It would ignore limits that it must
//! enforce.

use chancery_authority::CLUSTER_VERSION;
use chancery_wire::{cluster_version, reasons::ReasonCode};
use tonic::Code;

use super::Refusal;

const _: () = assert!(cluster_version::KNOWN == CLUSTER_VERSION);
const _: () = assert!(cluster_version::MIN == chancery_authority::MIN_CLUSTER_VERSION);

/// Checks that a gateway that has declared this version knows the cluster's version, `needed`.
pub(super) fn check(declared: Option<u32>, needed: u32) -> Result<(), Refusal> {
    match known(declared) < needed {
        true => Err(gateway_too_old(needed)),
        false => Ok(()),
    }
}

/// The newest version that a gateway may know. One that declares none has to list its capabilities
/// when it asks for the connections.
pub(super) fn known(declared: Option<u32>) -> u32 {
    declared.unwrap_or(cluster_version::UNDECLARED)
}

/// The refusal of a gateway that does not know the cluster's version, `needed`.
#[must_use]
pub fn gateway_too_old(needed: u32) -> Refusal {
    Refusal::new(
        Code::FailedPrecondition,
        ReasonCode::GATEWAY_TOO_OLD,
        format!("this gateway's release does not support cluster version {needed}"),
        "upgrade the gateway to the release that the nodes run",
    )
}
