//! Tells enforcement which revision this node's subscribed verifiers and gateways have reached.

use chancery_authority::Settings;
use chancery_credential::{ClusterId, PrincipalName, Revision};
use chancery_revocation::BootTime;
use chancery_wire::peer::RefusedPositions;
use tokio::sync::watch;

use crate::Consensus;

/// The longest max age (V) that a gateway is granted, in milliseconds.
pub const GATEWAY_MAX_AGE_MS: u64 = 5_000;

/// Which verifiers a change waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VerifierLevel {
    /// Only the verifiers that are gateways.
    Gateways,
    /// All subscribed verifiers, including gateways.
    All,
}

impl VerifierLevel {
    /// For how long such a verifier may rely on an answer, in milliseconds on any clock: the
    /// greatest max age that may still apply, times κ.
    #[must_use]
    pub fn outlive_ms(self, settings: &Settings) -> u64 {
        let longest = settings.longest_v_max_ms();
        settings.times_kappa(match self {
            Self::Gateways => longest.min(GATEWAY_MAX_AGE_MS),
            Self::All => longest,
        })
    }
}

/// The verifiers that rely on answers of this process.
pub trait Verifiers: Send + Sync + 'static {
    /// The lowest revision among the verifiers at `level` whose last answer is still valid at
    /// `now`. If there are none, it is at least the published revision. `None` while verifiers may
    /// still rely on answers of an earlier process.
    fn known(&self, level: VerifierLevel, now: BootTime) -> Option<Revision>;

    /// Notifies when the lowest revision reported by all verifiers, or by the gateways, changes.
    fn changes(&self) -> watch::Receiver<()>;

    /// The services and gateways that asked to resume the revocation feed from a revision that this
    /// cluster never committed.
    fn ahead(&self) -> Vec<PrincipalName> {
        Vec::new()
    }

    /// Returns, for sending to a peer, the revisions from which services may not resume the
    /// revocation feed. A service saw those revisions before the cluster was reverted to an earlier
    /// state.
    ///
    /// `known` is the digest of the peer's list. If it matches this node's list, the result
    /// contains only the digest.
    fn refused_positions(&self, _known: u64) -> Option<RefusedPositions> {
        None
    }

    /// Merges in a peer's list of the revocation feed positions from which services may not resume.
    fn refuse_positions(&self, _: &RefusedPositions, _: ClusterId) {}
}

impl Consensus {
    /// Whether no earlier process has run this node, so that no verifier relies on its answers.
    #[must_use]
    pub fn is_first_process(&self) -> bool {
        self.inner.reporter.enforcement.process.start == 1
    }

    /// The registered services and gateways to which this node sends no revocation updates, because
    /// they have seen revisions that this node lacks. While there are any, no change is reported as
    /// enforced at all verifiers.
    #[must_use]
    pub fn services_ahead(&self) -> Vec<PrincipalName> {
        let mut names = self.inner.reporter.enforcement.verifiers.ahead();
        names.retain(|name| {
            self.read_state(|state| state.service(name).or(state.gateway(name)).is_some())
        });
        names
    }
}

/// For a node that answers no verifiers, and never did.
#[derive(Debug, Default)]
pub struct NoVerifiers(watch::Sender<()>);

impl Verifiers for NoVerifiers {
    fn known(&self, _: VerifierLevel, _: BootTime) -> Option<Revision> {
        Some(Revision(u64::MAX))
    }

    fn changes(&self) -> watch::Receiver<()> {
        self.0.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_without_verifiers_never_delays_enforcement() {
        let known = NoVerifiers::default().known(VerifierLevel::All, BootTime(0));
        assert_eq!(known, Some(Revision(u64::MAX)));
    }
}
