//! What the caller layer needs of the replicated registry.

use std::net::IpAddr;

use chancery_authority::{AccessDenial, Evidence};
use chancery_credential::{
    CertificateStatement, KeyThumbprint, PrincipalName, Revision, SecretHash,
};
use chancery_revocation::Verdict;
use futures::future::BoxFuture;

use super::identity::Identity;

/// The registration of a principal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registration {
    /// The principal. Never [`Identity::Anyone`].
    pub identity: Identity,
    /// Why the principal is denied access, such as a suspension. Expiry is checked separately.
    pub blocked: Option<AccessDenial>,
    /// When the registration expires, in seconds since the Unix epoch; `None`: never.
    pub expires_at: Option<u64>,
    /// If only one run of a program may use the key: the hash of the secret that comes with its calls.
    pub exclusive: Option<SecretHash>,
}

/// The registry of principals, as this node has applied it.
///
/// An implementation publishes changed records first and raises the generation after: the layer
/// reads them in the opposite order, so that the records that it reads are never older than the
/// generation.
pub trait Registry: Send + Sync + 'static {
    /// The registration of the principal that `evidence` proves.
    fn look_up(&self, evidence: &Evidence) -> Option<Registration>;

    /// The cluster version, if `evidence` proves a gateway. Other principals need not know it.
    fn version_required_of(&self, evidence: &Evidence) -> Option<u32>;

    /// Notes a call by a gateway that knows cluster versions up to `knows`. The cluster version is
    /// not raised above that until the result is dropped.
    fn begin_gateway_call(&self, name: &PrincipalName, knows: u32) -> Option<Box<dyn Send + Sync>>;

    /// Validates the certificate of an agent, for the key `certified`.
    fn validate_certificate(
        &self,
        certificate: &CertificateStatement,
        certified: &KeyThumbprint,
    ) -> Verdict<()>;

    /// Reports that a second program at `address` used an instance's exclusive key, so that the
    /// instance is suspended.
    fn report_copy(&self, evidence: &Evidence, address: IpAddr);

    /// Notes that a key was used from `address` that nobody has registered at present.
    fn report_unknown(&self, key: KeyThumbprint, address: IpAddr);

    /// Records the call that a refused caller says it attempted, if the caller is a stopped agent.
    fn report_attempt(&self, evidence: &Evidence, call: &str);

    /// A number that changes each time that a principal loses its authorization.
    fn authorization_generation(&self) -> u64;

    /// The revision up to which the registry has been published.
    fn revision(&self) -> Revision;

    /// Whether the node holds a read lease. Without one, a missing key may have been registered
    /// meanwhile.
    fn is_fresh(&self) -> bool;

    /// Waits until the registry holds everything that was acknowledged before this call,
    /// usually one tick. Returns whether it does.
    fn catch_up(&self) -> BoxFuture<'_, bool>;
}

/// The audit log's reason for suspending an instance whose key is used from two addresses.
pub fn copied_key_reason(previous: IpAddr, from: IpAddr) -> String {
    format!(
        "the instance's key was copied: one process used it from {previous}, and another from {from}"
    )
}
