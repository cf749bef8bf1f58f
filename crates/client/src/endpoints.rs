//! The nodes that a client can call, and which one it prefers.

use std::sync::Arc;

use chancery_files::pem_lines;
use chancery_revocation::BootTime;
use chancery_wire::{reasons, v1};
use parking_lot::Mutex;
use thiserror::Error;
use tonic::{Status, transport::Channel};

use crate::{
    clock::SystemClock,
    connection,
    dpop::ClusterNonce,
    error::{Refusal, reason_of},
    identity::SharedIdentity,
    lane::Lane,
    preference::{Preference, Problem},
    seen::NewestState,
    statistics::Counters,
    trace::Traceparent,
};

/// An error in a client's configuration.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum InvalidEndpoint {
    /// The list of endpoints is empty.
    #[error("no endpoint is configured: specify at least one node, as `host:port`")]
    None,
    /// An endpoint cannot be parsed.
    #[error("endpoint `{0}` cannot be used ({1}): expected `host:port`")]
    Address(String, String),
    /// The root certificate cannot be read.
    #[error("the cluster's root certificate cannot be read ({0}): expected X.509 in PEM")]
    Root(String),
    /// TLS cannot be configured.
    #[error("TLS cannot be set up with this identity: {0}")]
    Tls(String),
}

/// One node.
pub(crate) struct Node {
    pub(crate) address: String,
    pub(crate) channel: Channel,
    pub(crate) lane: Lane,
}

/// All nodes of a client. After a failure every later call goes to another node, so that a lost
/// node costs the client one failed try, and not one for each call.
pub(crate) struct Endpoints {
    nodes: Vec<Node>,
    preference: Preference,
    pub(crate) identity: SharedIdentity,
    pub(crate) seen: Arc<NewestState>,
    pub(crate) counters: Counters,
    pub(crate) nonce: Mutex<Option<ClusterNonce>>,
}

impl Endpoints {
    pub(crate) fn new(
        addresses: &[String],
        roots: &str,
        identity: &SharedIdentity,
    ) -> Result<Self, InvalidEndpoint> {
        if addresses.is_empty() {
            return Err(InvalidEndpoint::None);
        }
        let tls = connection::tls(&pem_lines(roots), identity)?;
        let nodes: Vec<_> = addresses
            .iter()
            .map(|address| {
                let address = host_and_port(address)?;
                let channel = connection::channel(address, tls.clone(), identity)?;
                Ok(Node {
                    address: address.to_owned(),
                    lane: Lane::over(channel.clone()),
                    channel,
                })
            })
            .collect::<Result<_, InvalidEndpoint>>()?;
        Ok(Self {
            preference: Preference::over(nodes.len()),
            seen: Arc::default(),
            nodes,
            identity: identity.clone(),
            counters: Counters::default(),
            nonce: Mutex::default(),
        })
    }

    /// Over connections that a test made, or a simulation.
    #[cfg(any(test, simulation))]
    pub(crate) fn over(channels: Vec<Channel>) -> Self {
        let nodes: Vec<_> = channels
            .into_iter()
            .map(|channel| Node {
                address: "not told".to_owned(),
                lane: Lane::over(channel.clone()),
                channel,
            })
            .collect();
        Self {
            preference: Preference::over(nodes.len()),
            seen: Arc::default(),
            nodes,
            identity: None,
            counters: Counters::default(),
            nonce: Mutex::default(),
        }
    }

    /// How many there are; at least one.
    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    /// The node to call now, with its position for [`Self::avoid`].
    pub(crate) fn preferred(&self) -> Option<(usize, &Node)> {
        let position = self.preference.position();
        self.nodes.get(position).map(|node| (position, node))
    }

    /// Prefers another node than this one, which failed.
    pub(crate) fn avoid(&self, position: usize, now: BootTime) {
        self.preference.avoid(position, Problem::Failed, now);
    }

    /// One try of a mint at the node at `position`. It is answered from no older state than the
    /// newest one that was seen.
    pub(crate) async fn mint_at(
        &self,
        position: usize,
        request: v1::MintRequest,
        trace: Traceparent,
    ) -> Result<v1::MintResponse, Status> {
        let node = self.nodes.get(position);
        let lane = &node.ok_or_else(|| Status::internal("no such node"))?.lane;
        if !request.min_revision.is_empty() {
            return lane.mint_alone(request, trace).await;
        }
        let (with_state, is_added) = self.seen.add_to_mint(request.clone());
        match lane.mint(with_state, trace.clone()).await {
            // The SDK named the state, not the caller, who must not be refused because of it.
            Err(status) if is_added && self.forget_other_lineage(&status) => {
                lane.mint(request, trace).await
            }
            answer => answer,
        }
    }

    /// Records the state of a mint's answer, and prefers another node than the one at `position` if
    /// that says that its issuer is settling.
    pub(crate) fn minted(&self, position: usize, response: &v1::MintResponse) {
        self.seen.record(&response.consistency_token);
        if response.settling {
            self.preference
                .avoid(position, Problem::Settling, SystemClock::boot());
        }
    }

    /// Checks a refusal that came over a stream. If it says that the cluster is of another lineage
    /// than the state that was seen, that state is forgotten and no longer named.
    pub(crate) fn check_refusal(&self, refusal: Refusal) -> Refusal {
        if is_other_lineage(&refusal.reason) {
            self.seen.forget();
        }
        refusal
    }

    /// Forgets the state that was seen if the cluster refuses a call because of it: the cluster was
    /// restored, or is another one. Returns whether that was so, and nothing else was wrong with
    /// the call.
    pub(crate) fn forget_other_lineage(&self, status: &Status) -> bool {
        let other = reason_of(status).is_some_and(|reason| is_other_lineage(&reason));
        other && self.seen.forget()
    }
}

/// The `host:port` of an address that is given as such, or as the URL of a node.
fn host_and_port(address: &str) -> Result<&str, InvalidEndpoint> {
    let invalid = |why: &str| InvalidEndpoint::Address(address.to_owned(), why.to_owned());
    let trimmed = address.trim();
    let (scheme, rest) = trimmed.split_once("://").unwrap_or(("https", trimmed));
    if !scheme.eq_ignore_ascii_case("https") {
        return Err(invalid("the scheme must be `https`"));
    }
    match rest.split_once(['/', '?', '#']) {
        Some((rest, "")) => Ok(rest),
        Some(_) => Err(invalid("the endpoint must not have a path")),
        None => Ok(rest),
    }
}

fn is_other_lineage(reason: &str) -> bool {
    matches!(reason, reasons::OTHER_LINEAGE | reasons::REVISION_UNKNOWN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_known_by_its_address_or_by_its_url() {
        for same in [
            "n1.example:7411",
            "https://n1.example:7411",
            "https://n1.example:7411/",
            " HTTPS://n1.example:7411/\n",
        ] {
            assert_eq!(host_and_port(same).unwrap(), "n1.example:7411", "{same:?}");
        }
        assert_eq!(host_and_port("https://[::1]:7411/").unwrap(), "[::1]:7411");
        for bad in ["http://n1.example:7411", "https://n1.example:7411/v1"] {
            let refused = host_and_port(bad).unwrap_err().to_string();
            assert!(refused.contains(bad), "{refused}");
        }
    }
}
