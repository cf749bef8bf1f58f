//! `ClusterService`: the nodes of the cluster, their state and their membership.

pub(crate) mod backups;
pub(crate) mod clients;
pub(crate) mod core_queries;
pub(crate) mod forwarding;
mod join_relay;
pub(crate) mod jwks;
pub(crate) mod keys;
pub(crate) mod member_list;
pub(crate) mod membership;
pub(crate) mod pools;
pub(crate) mod settings;
pub(crate) mod this_node;

use std::sync::Arc;

use chancery_authority::{
    Answer, CLUSTER_VERSION, Command, NodeRecord, NodeSpec, Promotion, State,
};
use chancery_consensus::{
    Departure, Enforcement, EnforcementState, MembershipChange, Progress, Wait,
};
use chancery_credential::{NodeNumber, PeerPublicKey, Revision};
use chancery_server_listener::caller::{Caller, refuse};
use chancery_server_replica::{Replica, command, enforcement, parse, reason};
use chancery_wire::{
    reasons::ReasonCode,
    v1::{self, cluster_service_server::ClusterService},
};
use tonic::{Code, Request, Response, Status};

use self::{
    membership::{Membership, MembershipRequest},
    this_node::ThisNode,
};
use crate::split;

/// The `ClusterService` of a node.
pub(crate) struct Clusters {
    pub replica: Replica,
    pub(crate) membership: Membership,
    pub(crate) this_node: Arc<ThisNode>,
}

#[tonic::async_trait]
impl ClusterService for Clusters {
    /// Responds even without a read lease, because that is when operators need it. `fresh` and
    /// `age_ms` report the staleness.
    async fn status(
        &self,
        request: Request<v1::StatusRequest>,
    ) -> Result<Response<v1::StatusResponse>, Status> {
        let message = request.into_inner();
        self.replica
            .wait_for_min_revision(&message.min_revision)
            .await?;
        Ok(Response::new(self.this_node.status()))
    }

    async fn inspect_node(
        &self,
        request: Request<v1::InspectNodeRequest>,
    ) -> Result<Response<v1::InspectNodeResponse>, Status> {
        let number = request.into_inner().number;
        self.this_node
            .inspect_member(number)
            .await
            .map(Response::new)
    }

    async fn renew_certificate(
        &self,
        request: Request<v1::RenewCertificateRequest>,
    ) -> Result<Response<v1::RenewCertificateResponse>, Status> {
        let chain = request.into_inner().chain;
        self.this_node
            .renew_certificate(chain)
            .await
            .map(Response::new)
    }

    async fn renew_member_certificate(
        &self,
        request: Request<v1::RenewMemberCertificateRequest>,
    ) -> Result<Response<v1::RenewMemberCertificateResponse>, Status> {
        let v1::RenewMemberCertificateRequest { number, chain } = request.into_inner();
        let certificate = Some(self.this_node.renew_certificate_of(number, chain).await?);
        Ok(Response::new(v1::RenewMemberCertificateResponse {
            certificate,
        }))
    }

    async fn relay_join(
        &self,
        request: Request<v1::RelayJoinRequest>,
    ) -> Result<Response<v1::RelayJoinResponse>, Status> {
        join_relay::relay(request.into_inner())
            .await
            .map(Response::new)
    }

    /// Adds a node in two steps: a command assigns its number, then it joins Raft as a learner. A
    /// retry with the same name and key skips the first step.
    async fn add_node(
        &self,
        request: Request<v1::AddNodeRequest>,
    ) -> Result<Response<v1::AddNodeResponse>, Status> {
        let (caller, message) = split(request)?;
        let peer_key = PeerPublicKey::from_spki(&message.peer_public_key)
            .map_err(|error| parse::invalid("peer_public_key", error))?;
        let spec = NodeSpec {
            name: message.name.clone(),
            api_address: message.api_address.clone(),
            peer_address: message.peer_address.clone(),
            peer_key,
            check_only: message.check_only,
        };
        self.replica.prove().await?;
        let number = match self.admitted_before(&spec)? {
            Some(number) => number,
            None => self.admit(&caller, message.meta, spec).await?,
        };
        let not_done = "the node is registered in the cluster, but is not a Raft learner yet";
        self.membership.enrol(number, not_done).await?;
        let committed = self.committed_now().await?;
        Ok(Response::new(admitted(&self.replica, number, committed)))
    }

    async fn promote(
        &self,
        request: Request<v1::PromoteRequest>,
    ) -> Result<Response<v1::PromoteResponse>, Status> {
        let (caller, message) = split(request)?;
        let change_request = MembershipRequest {
            caller: &caller,
            meta: message.meta,
            not_done: "the node was not promoted",
        };
        let change = MembershipChange::Promote(NodeNumber(message.number));
        self.membership
            .promotion(change_request, change, Promotion::Voter)
            .await?;
        let committed = Some(self.committed_now().await?);
        Ok(Response::new(v1::PromoteResponse { committed }))
    }

    async fn demote(
        &self,
        request: Request<v1::DemoteRequest>,
    ) -> Result<Response<v1::DemoteResponse>, Status> {
        let (caller, message) = split(request)?;
        let change_request = MembershipRequest {
            caller: &caller,
            meta: message.meta,
            not_done: "the node was not demoted",
        };
        let change = MembershipChange::Demote(NodeNumber(message.number));
        self.membership
            .promotion(change_request, change, Promotion::Learner)
            .await?;
        let committed = Some(self.committed_now().await?);
        Ok(Response::new(v1::DemoteResponse { committed }))
    }

    async fn transfer(
        &self,
        request: Request<v1::TransferRequest>,
    ) -> Result<Response<v1::TransferResponse>, Status> {
        let (caller, message) = split(request)?;
        let change_request = MembershipRequest {
            caller: &caller,
            meta: message.meta,
            not_done: "leadership was not transferred",
        };
        let to = (message.number != 0).then_some(NodeNumber(message.number));
        let change = MembershipChange::Transfer(to);
        self.membership
            .promotion(change_request, change, Promotion::Leader)
            .await?;
        // Report the current leader, which differs from the requested one if another election
        // followed.
        let committed = Some(self.committed_now().await?);
        let leader = self.replica.consensus.status().leader;
        Ok(Response::new(v1::TransferResponse {
            committed,
            leader: leader.map_or(0, |leader| leader.0),
        }))
    }

    async fn remove_node(
        &self,
        request: Request<v1::RemoveNodeRequest>,
    ) -> Result<Response<v1::RemoveNodeResponse>, Status> {
        use v1::remove_node_request::Departure as Wire;
        let (caller, message) = split(request)?;
        let how = match Wire::try_from(message.how) {
            Ok(Wire::Graceful) => Departure::Graceful,
            Ok(Wire::Lost) => Departure::Lost,
            Ok(Wire::Compromised) => Departure::Compromised,
            Err(_) => {
                return Err(parse::invalid(
                    "how",
                    "expected graceful, lost or compromised",
                ));
            }
        };
        // Truncate the reason once, for all commands of the removal.
        let (reason, reason_cut) = reason::cut(
            (message.meta.as_ref()).map_or_else(String::new, |meta| meta.reason.clone()),
        );
        let change_request = MembershipRequest {
            caller: &caller,
            meta: message.meta.map(|meta| v1::CommandMeta { reason, ..meta }),
            not_done: "the node was not removed",
        };
        let requested_wait = change_request.meta.as_ref().map_or(0, |meta| meta.wait);
        // Only the removal of a compromised node revokes tokens.
        let wait = enforcement::read_wait(requested_wait)?.unwrap_or(match how {
            Departure::Compromised => Wait::Verifiers,
            Departure::Graceful | Departure::Lost => Wait::Nodes,
        });
        let progress = self
            .membership
            .remove(change_request, NodeNumber(message.number), how)
            .await?;
        let again_after = match progress {
            Progress::Waits(wait) => wait.try_into().ok(),
            Progress::Done | Progress::Possible(_) => None,
        };
        Ok(Response::new(v1::RemoveNodeResponse {
            committed: Some(v1::Committed {
                reason_cut,
                revoked: matches!(how, Departure::Compromised).then_some(v1::Subject {
                    subject: Some(v1::subject::Subject::Everything(true)),
                }),
                ..self.enforced_now(wait, &caller).await?
            }),
            done: progress == Progress::Done,
            again_after,
        }))
    }

    async fn upgrade(
        &self,
        request: Request<v1::UpgradeRequest>,
    ) -> Result<Response<v1::UpgradeResponse>, Status> {
        let (caller, message) = split(request)?;
        let version = match message.version {
            0 => CLUSTER_VERSION,
            version => version,
        };
        let command = Command::RaiseVersion(version);
        let done = self.replica.command(&caller, message.meta, command).await?;
        Ok(Response::new(v1::UpgradeResponse {
            committed: Some(self.replica.committed(&done)),
            version: self.replica.consensus.read_state(State::version),
        }))
    }

    /// Readmits a node in two steps: a command records its new peer key, then the Raft membership
    /// adopts the key. A retry skips the first step if it is done.
    async fn readmit_node(
        &self,
        request: Request<v1::ReadmitNodeRequest>,
    ) -> Result<Response<v1::ReadmitNodeResponse>, Status> {
        let (caller, message) = split(request)?;
        let number = NodeNumber(message.number);
        let peer_key = PeerPublicKey::from_spki(&message.peer_public_key)
            .map_err(|error| parse::invalid("peer_public_key", error))?;
        let record = self.membership.node_record(number).await?;
        if !(record.stands() && record.peer_key == peer_key) {
            let not_done = "the node was not readmitted";
            self.membership.may_enrol(number, not_done).await?;
            let command = Command::ReadmitNode {
                node: number,
                peer_key,
            };
            self.replica.command(&caller, message.meta, command).await?;
        }
        let not_done = "the node is readmitted, but its peers do not know its new key yet";
        self.membership.enrol(number, not_done).await?;
        let committed = self.committed_now().await?;
        Ok(Response::new(v1::ReadmitNodeResponse {
            admitted: Some(admitted(&self.replica, number, committed)),
        }))
    }
}

impl Clusters {
    async fn admit(
        &self,
        caller: &Caller,
        meta: Option<v1::CommandMeta>,
        spec: NodeSpec,
    ) -> Result<NodeNumber, Status> {
        let done = self
            .replica
            .command(caller, meta, Command::AdmitNode(spec))
            .await?;
        match done.answer {
            Answer::Node(number) => Ok(number),
            _ => Err(refuse(
                Code::Internal,
                ReasonCode::ANSWER_UNEXPECTED,
                "the command returned a result that is not a node number",
                "report this as a bug in Chancery",
            )),
        }
    }

    /// The number of the node in `spec`, if an earlier attempt already added it. Fails if a node of
    /// that name has other settings, is revoked or is being removed.
    fn admitted_before(&self, spec: &NodeSpec) -> Result<Option<NodeNumber>, Status> {
        self.replica.consensus.read_state(|state| {
            let named =
                |node: &&Arc<NodeRecord>| node.name == spec.name && node.removed_at.is_none();
            let Some(node) = state.permanent_nodes().find(named) else {
                return Ok(None);
            };
            if node.peer_key != spec.peer_key {
                return Err(name_taken(node));
            }
            let same = *node.api_address == *spec.api_address
                && *node.peer_address == *spec.peer_address
                && node.check_only == spec.check_only;
            match (same, node.stands()) {
                (true, true) => Ok(Some(node.number)),
                (false, _) => Err(admitted_differently(node)),
                (true, false) => Err(refuse(
                    Code::FailedPrecondition,
                    ReasonCode::NODE_LEAVING,
                    format!(
                        "this node was already added as node {}, which is being removed or was \
                         revoked",
                        node.number
                    ),
                    "finish the node's removal with `chancery node remove`, or readmit the node \
                     with new keys with `chancery node readmit`",
                )),
            }
        })
    }

    /// The revision that is committed by now. It includes a membership change made before this
    /// call, since the read lease renewal begins after it.
    async fn committed_now(&self) -> Result<v1::Committed, Status> {
        self.replica.prove().await?;
        let revision = self.replica.consensus.view().revision();
        Ok(self.committed_message(revision, &Enforcement::only(EnforcementState::Committed)))
    }

    /// Like [`Self::committed_now`], and waits for the enforcement that `wait` requests.
    async fn enforced_now(&self, wait: Wait, caller: &Caller) -> Result<v1::Committed, Status> {
        self.replica.prove().await?;
        let revision = self.replica.consensus.view().revision();
        let within = command::answered_within(caller);
        let enforcement = self.replica.wait_enforced(revision, wait, within).await;
        Ok(v1::Committed {
            wait: enforcement::wait_message(wait).into(),
            ..self.committed_message(revision, &enforcement)
        })
    }

    fn committed_message(&self, revision: Revision, enforcement: &Enforcement) -> v1::Committed {
        v1::Committed {
            consistency_token: self.replica.token_for(revision),
            enforcement: Some(self.replica.enforcement_message(revision, enforcement)),
            ..v1::Committed::default()
        }
    }
}

/// Builds the response for a joining node: its number, peers, cluster ID and trust domain.
fn admitted(
    replica: &Replica,
    number: NodeNumber,
    committed: v1::Committed,
) -> v1::AddNodeResponse {
    let cluster_id = replica.consensus.view().cluster_id();
    // List the peers that the new node should trust. Omit nodes that are revoked or being removed.
    let peers = replica.consensus.read_state(|state| {
        let peers = state
            .permanent_nodes()
            .filter(|it| it.number != number && it.stands());
        let peer = |record: &Arc<NodeRecord>| v1::Peer {
            number: record.number.0,
            peer_address: record.peer_address.to_string(),
            peer_public_key: record.peer_key.spki().to_vec(),
        };
        peers.map(peer).collect()
    });
    v1::AddNodeResponse {
        committed: Some(committed),
        number: number.0,
        peers,
        lineage_generation: cluster_id.generation,
        lineage_random: cluster_id.random,
        trust_domain: replica
            .settings()
            .map(|settings| settings.trust_domain.to_string())
            .unwrap_or_default(),
    }
}

fn name_taken(node: &NodeRecord) -> Status {
    refuse(
        Code::AlreadyExists,
        ReasonCode::NODE_EXISTS,
        format!(
            "node {} already has the name {}, with another peer key ({})",
            node.number,
            node.name,
            node.peer_key.thumbprint()
        ),
        "choose another name; or, if that node's keys are lost, remove it first, with `chancery \
         node remove`",
    )
}

fn admitted_differently(node: &NodeRecord) -> Status {
    let checks = if node.check_only { ", check-only" } else { "" };
    refuse(
        Code::AlreadyExists,
        ReasonCode::NODE_EXISTS,
        format!(
            "this node was already added as node {}, with the addresses {} and {}{checks}",
            node.number, node.api_address, node.peer_address
        ),
        "send the same values as before; or remove the node with `chancery node remove`, and add \
         the machine again with new keys",
    )
}
