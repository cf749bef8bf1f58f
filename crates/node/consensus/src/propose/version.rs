//! Checks whether every member and gateway knows the next cluster version, before the version is
//! raised.

use std::{collections::BTreeSet, time::Duration};

use chancery_authority::{Answer, CLUSTER_VERSION, Command, Reason, Rejection};
use chancery_credential::NodeNumber;

use super::Proposer;
use crate::{outcome::Outcome, status::metrics_of, versions::common};

/// How long to wait for a read lease that confirms that the cluster version is too low for a
/// command.
const LEASE_WAIT: Duration = Duration::from_secs(1);

impl Proposer {
    /// Returns the newest cluster version that every member supports, if it is at least `wanted`.
    /// Otherwise the error names a member that does not support `wanted`, with that member's
    /// version if known.
    ///
    /// Learners count too, because they apply the same entries. Pool replicas that have not
    /// reported a version are ignored. The result is valid only while this node leads.
    pub(crate) fn common_version(&self, wanted: u32) -> Result<u32, (NodeNumber, Option<u32>)> {
        let metrics = metrics_of(&self.raft);
        let members = metrics.membership_config.nodes();
        let known = members.map(|(number, _)| {
            let node = NodeNumber(*number);
            let knows = match node == self.own {
                true => Some(CLUSTER_VERSION),
                false => self.precheck.read_leases().version_of(node),
            };
            (node, knows)
        });
        let known = Vec::from_iter(known);
        let state = self.published.state.read();
        let counts =
            |(node, knows): &(NodeNumber, Option<u32>)| knows.is_some() || !state.is_pooled(*node);
        common(known.into_iter().filter(counts), wanted)
    }

    /// Answers a `RaiseVersion` command without appending it: success if the version is already in
    /// effect, and a rejection if a member or a gateway may not support it. `None` for any other
    /// command, or if the upgrade can proceed.
    pub(super) fn version_outcome(&self, command: &Command) -> Option<Outcome> {
        let Command::RaiseVersion(wanted) = command else {
            return None;
        };
        if *wanted > CLUSTER_VERSION {
            return Some(self.unsupported_by(self.own, Some(CLUSTER_VERSION)));
        }
        let (present, revision) = {
            let state = self.published.state.read();
            (state.version(), state.revision())
        };
        if *wanted <= present {
            let verdict = Ok(Answer::Nothing);
            return Some(Outcome { revision, verdict });
        }
        if let Err((node, knows)) = self.common_version(*wanted) {
            return Some(self.unsupported_by(node, knows));
        }
        let outdated = Vec::from_iter(self.gateways_below(*wanted));
        (!outdated.is_empty()).then(|| Outcome {
            revision,
            verdict: Err(Rejection::new(Reason::GatewayOutdated, outdated.join(", "))),
        })
    }

    /// The names of the gateways that are calling any node and do not know version `wanted`.
    pub(crate) fn gateways_below(&self, wanted: u32) -> BTreeSet<String> {
        self.precheck.read_leases().gateways_below(wanted)
    }

    /// Whether the command raises the cluster version, and this node has started so recently that
    /// gateways may not have reconnected yet.
    pub(super) fn awaits_gateways(&self, command: &Command) -> bool {
        matches!(command, Command::RaiseVersion(_))
            && self.published.state.read().has_gateways()
            && self.versions.own_gateways.is_new(self.clocks.boot())
    }

    /// Returns a `VersionTooLow` rejection if the command needs a higher cluster version than the
    /// current one, and otherwise `None`.
    pub(super) async fn version_missing_for(&self, command: &Command) -> Option<Outcome> {
        // The first command sets the cluster version.
        if matches!(command, Command::Bootstrap(_)) {
            return None;
        }
        let rejection = || self.published.state.read().check_version(command).err();
        rejection()?;
        // The version may have been raised just now. Without a lease the answer stays the same.
        let _ = self
            .precheck
            .read_leases()
            .next_read_lease(LEASE_WAIT)
            .await;
        let verdict = Err(rejection()?);
        let revision = self.published.state.read().revision();
        Some(Outcome { revision, verdict })
    }

    /// Rejects a `RaiseVersion` command on a follower if the leader's build is known not to support
    /// that version. Returns `None` in all other cases.
    pub(super) fn unsupported_by_leader(
        &self,
        leader: NodeNumber,
        command: &Command,
    ) -> Option<Outcome> {
        let Command::RaiseVersion(wanted) = command else {
            return None;
        };
        let knows = self
            .versions
            .known_by(leader, self.clocks.boot(), Duration::MAX / 2);
        (knows.is_some_and(|knows| knows < *wanted)).then(|| self.unsupported_by(leader, knows))
    }

    fn unsupported_by(&self, node: NodeNumber, knows: Option<u32>) -> Outcome {
        let state = self.published.state.read();
        let name = state.node(node).map(|node| node.name.clone());
        let name = name.unwrap_or_default();
        let about = match knows {
            Some(knows) => {
                format!(
                    "node {node} ({name}) runs a build that supports cluster versions only up to \
                     {knows}"
                )
            }
            None => format!(
                "node {node} ({name}) does not answer, so the cluster version that it supports is \
                 unknown"
            ),
        };
        Outcome {
            revision: state.revision(),
            verdict: Err(Rejection::new(Reason::VersionUnknown, about)),
        }
    }
}
