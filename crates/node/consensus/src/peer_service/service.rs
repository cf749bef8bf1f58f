//! The service that a node offers to its peers. Each request is checked against the key that its
//! connection proved: the node number that the request claims must be the one that the key proves
//! at this moment.

use std::{
    collections::BTreeSet,
    pin::Pin,
    sync::{Arc, Once},
    time::Duration,
};

use chancery_authority::CLUSTER_VERSION;
use chancery_credential::{NodeNumber, Revision};
use chancery_storage::{FlushedIndex, StateStore};
use chancery_wire::peer::{self as pb, peer_service_server::PeerService};
use futures::{Stream, StreamExt, TryStreamExt};
use openraft::async_runtime::watch::WatchReceiver as _;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status, Streaming};

use super::{listener::ProvedKey, proposals};
use crate::{
    codec::{self, peer as peer_codec, raft as raft_codec},
    election_backoff::ElectionBackoff,
    enforcement::{Enforcement, Enforcer, ReceivedReport, Report, Reporter, Wait},
    membership::{ChangeError, ChangeRequest, Members, answered},
    messaging::{PeerContext, PeerHandlers, PeerMessage},
    migration::begins_older_log,
    peers::{book::PeerBook, dialer::Lane, limits::MAX_GROUP_COMMANDS},
    propose::{FORWARDING, Proposer},
    raft::{Entry, Raft, Vote},
    read_lease::{LeaseRefusal, ReadLeases},
    release::Hold,
    replication::{receive_appends, receive_snapshot},
    spans,
    status::metrics_of,
    transfers::Transfers,
};

/// The longest that one request can wait until a change is enforced.
const LONGEST_WAIT: Duration = Duration::from_secs(60);

/// The service behind the listener for peers.
pub(crate) struct Peers {
    pub(crate) raft: Raft,
    pub(crate) book: Arc<PeerBook>,
    pub(crate) store: StateStore,
    /// The index through which this node's Raft log is synced to disk.
    pub(crate) flushed: Arc<FlushedIndex>,
    pub(crate) read_leases: Arc<ReadLeases>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) enforcement: Arc<Enforcer>,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) members: Arc<Members>,
    pub(crate) election_backoff: Arc<ElectionBackoff>,
    /// The peers whose request for a change of the membership is in progress.
    pub(crate) asking: Arc<Mutex<BTreeSet<NodeNumber>>>,
    /// The permit to receive a snapshot: one at a time.
    pub(crate) receiving: Arc<Semaphore>,
    pub(crate) transfers: Arc<Transfers>,
    pub(crate) handlers: PeerHandlers,
    pub(crate) _hold: Hold,
}

/// The sender of a request: the node number that the connection's key proves, if the request claims
/// the same number.
fn sender<T>(book: &PeerBook, request: &Request<T>, claimed: u64) -> Result<NodeNumber, Status> {
    let number = proved(book, proved_key(request)?)?;
    check_claim(number, claimed)?;
    count_request::<T>();
    Ok(number)
}

/// Counts a peer's request under the name of its protobuf message.
fn count_request<T>() {
    let name = std::any::type_name::<T>().rsplit("::").next();
    let kind = name.unwrap_or_default().trim_end_matches("Request");
    metrics::counter!("chancery_peer_requests_total", "kind" => kind).increment(1);
}

fn proved_key<T>(request: &Request<T>) -> Result<ProvedKey, Status> {
    request
        .extensions()
        .get::<ProvedKey>()
        .cloned()
        .ok_or_else(|| {
            Status::unauthenticated("the connection is not authenticated with a peer key")
        })
}

fn proved(book: &PeerBook, key: ProvedKey) -> Result<NodeNumber, Status> {
    key.number(book).ok_or_else(|| {
        Status::permission_denied(
            "the key of this connection does not belong to a current member of the cluster: add \
             the node to the cluster, or give it a new join bundle",
        )
    })
}

fn check_claim(proved: NodeNumber, claimed: u64) -> Result<(), Status> {
    if proved.0 == claimed {
        Ok(())
    } else {
        Err(Status::permission_denied(format!(
            "the request claims to be from node {claimed}, but its key belongs to node {proved}"
        )))
    }
}

/// Checks that a vote names its sender, and that the sender is a voter. Raft takes for granted that
/// a vote comes from the node that it names, and that this node was elected or stands for election.
/// A learner, or a peer that names another node, must not be followed.
fn check_vote_sender(book: &PeerBook, from: NodeNumber, vote: &Vote) -> Result<(), Status> {
    let named = vote.leader_id.node_id;
    if named != from.0 {
        return Err(Status::permission_denied(format!(
            "node {from} sent a vote on behalf of node {named}"
        )));
    }
    if book.may_lead(from) {
        Ok(())
    } else {
        Err(Status::permission_denied(format!(
            "node {from} is not a voter, as far as this node knows, so it cannot be the leader"
        )))
    }
}

/// Rejects an append or a snapshot whose vote is a candidate's rather than an elected leader's.
fn check_elected(vote: &Vote) -> Result<(), Status> {
    if vote.committed {
        Ok(())
    } else {
        Err(Status::invalid_argument(
            "the request comes from a candidate, but only an elected leader may send it",
        ))
    }
}

/// Rejects the beginning of a log that needs the rules of an older release, before this node stores
/// it. A leader of this release has purged those entries, and sends a snapshot instead.
fn check_log_beginning(entries: &[Entry]) -> Result<(), Status> {
    static LOGGED: Once = Once::new();
    if entries.first().is_none_or(|first| first.log_id.index > 0) {
        return Ok(());
    }
    let decided = entries
        .iter()
        .find_map(|entry| begins_older_log(entry).transpose());
    if !decided.transpose()?.unwrap_or(false) {
        return Ok(());
    }
    let message = "the leader's log has entries that this release cannot replay: finish the upgrade \
                   of the other nodes, and this node then joins by itself";
    LOGGED.call_once(|| tracing::error!("{message}"));
    Err(Status::failed_precondition(message))
}

impl Peers {
    /// Checks that a request came with the key that the applied state lists for its sender. A key
    /// that a command has replaced still proves the node's number to Raft, until the membership
    /// changes. But it no longer authorizes any request that depends on the node's record.
    fn check_recorded_key(&self, from: NodeNumber, key: &ProvedKey) -> Result<(), String> {
        let state = self.proposer.published.state.read();
        match state.node(from) {
            Some(node) if node.peer_key.spki() != &*key.0 => Err(format!(
                "node {from} uses a key that was replaced: it must use its new key"
            )),
            _ => Ok(()),
        }
    }

    /// Authenticates the sender of a message, and passes the message to its handler.
    async fn dispatch<M: PeerMessage>(
        &self,
        request: Request<M>,
    ) -> Result<Response<M::Response>, Status> {
        let from = sender(&self.book, &request, request.get_ref().sender().0)?;
        self.check_recorded_key(from, &proved_key(&request)?)
            .map_err(Status::permission_denied)?;
        // The same status as for a method that this build does not know.
        let handler = self.handlers.get::<M>();
        let handler = handler.ok_or_else(|| Status::unimplemented(""))?;
        let context = PeerContext {
            from,
            to: self.read_leases.own,
            published: &self.read_leases.published,
            clocks: &*self.read_leases.clocks,
        };
        let response = handler.handle(context, request.into_inner()).await?;
        Ok(Response::new(response))
    }
}

fn invalid(error: codec::Undecodable) -> Status {
    Status::invalid_argument(error.to_string())
}

fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("Raft has stopped on this node: {error}"))
}

impl Peers {
    /// Waits until this node has synced all entries that a snapshot covers, because the leader
    /// infers that from the response. openraft responds immediately if the log already has the
    /// entries, even if they are not synced. After a power failure the leader would then keep
    /// sending entries that follow the lost ones.
    async fn wait_until_stored(&self, held: Option<u64>, accepted: bool) -> Result<(), Status> {
        match held.filter(|_| accepted) {
            Some(index) => {
                let stored = self.flushed.reach(index).await;
                stored.map_err(|error| Status::unavailable(error.to_string()))
            }
            None => Ok(()),
        }
    }
}

#[tonic::async_trait]
impl PeerService for Peers {
    type AppendStream = Pin<Box<dyn Stream<Item = Result<pb::AppendResponse, Status>> + Send>>;

    async fn append(
        &self,
        request: Request<Streaming<pb::AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        let (key, book) = (proved_key(&request)?, self.book.clone());
        proved(&book, key.clone())?;
        // A request that is refused or malformed ends the stream: the requests before it are
        // answered, then the error is sent, and nothing after it is read.
        let refused: Arc<Mutex<Option<Status>>> = Arc::default();
        let (refusal, reporter) = (refused.clone(), self.reporter.clone());
        let requests = request
            .into_inner()
            .map(move |request| {
                let request = request?;
                let from = proved(&book, key.clone())?;
                check_claim(from, request.from)?;
                count_request::<pb::AppendRequest>();
                let awaited = request.awaited;
                let request = peer_codec::read_append(request).map_err(invalid)?;
                check_elected(&request.vote)?;
                check_vote_sender(&book, from, &request.vote)?;
                check_log_beginning(&request.entries)?;
                if awaited {
                    reporter.want(peer_codec::last_revision(&request));
                }
                Ok(request)
            })
            .map_err(move |status| *refusal.lock() = Some(status))
            .take_while(|request| futures::future::ready(request.is_ok()))
            .filter_map(|request| futures::future::ready(request.ok()));
        let answers =
            receive_appends::respond(self.raft.clone(), self.election_backoff.clone(), requests)
                .map(|answer| {
                    answer
                        .map(|result| peer_codec::appended(&result))
                        .map_err(stopped)
                });
        let last = futures::stream::once(async move { refused.lock().take() })
            .filter_map(|status| futures::future::ready(status.map(Err)));
        Ok(Response::new(Box::pin(answers.chain(last))))
    }

    async fn vote(
        &self,
        request: Request<pb::VoteRequest>,
    ) -> Result<Response<pb::VoteResponse>, Status> {
        let from = sender(&self.book, &request, request.get_ref().from)?;
        let own = metrics_of(&self.raft).vote;
        let request = peer_codec::read_vote_request(request.into_inner(), own).map_err(invalid)?;
        check_vote_sender(&self.book, from, &request.vote)?;
        let response = self.raft.vote(request).await.map_err(stopped)?;
        Ok(Response::new(peer_codec::voted(&response)))
    }

    async fn pre_vote(
        &self,
        request: Request<pb::VoteRequest>,
    ) -> Result<Response<pb::VoteResponse>, Status> {
        let from = sender(&self.book, &request, request.get_ref().from)?;
        let own = metrics_of(&self.raft).vote;
        let request = peer_codec::read_vote_request(request.into_inner(), own).map_err(invalid)?;
        check_vote_sender(&self.book, from, &request.vote)?;
        let mut response = self.raft.pre_vote(request).await.map_err(stopped)?;
        // Checked last, because the request may have waited for the sync that starts a backoff.
        response.vote_granted &= !self.election_backoff.is_active();
        Ok(Response::new(peer_codec::voted(&response)))
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferLeaderRequest>,
    ) -> Result<Response<pb::TransferLeaderResponse>, Status> {
        let from = sender(&self.book, &request, request.get_ref().from)?;
        let request = peer_codec::read_transfer(request.into_inner()).map_err(invalid)?;
        check_vote_sender(&self.book, from, request.from_leader())?;
        self.election_backoff.start();
        let response = self
            .raft
            .handle_transfer_leader(request)
            .await
            .map_err(stopped)?;
        Ok(Response::new(peer_codec::transferred(&response)))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<pb::SnapshotChunk>>,
    ) -> Result<Response<pb::SnapshotResponse>, Status> {
        let key = proved_key(&request)?;
        let from = proved(&self.book, key.clone())?;
        let _permit = self.receiving.try_acquire().map_err(|_| {
            Status::resource_exhausted("another snapshot is being received; try again")
        })?;
        let chunks = request.into_inner();
        let may_send = |vote: &Vote| {
            proved(&self.book, key.clone())?;
            check_elected(vote)?;
            check_vote_sender(&self.book, from, vote)
        };
        let (store, cluster_id) = (
            self.store.clone(),
            self.read_leases.published.view.cluster_id(),
        );
        let (vote, snapshot) =
            receive_snapshot::receive(store, cluster_id, from, &self.transfers, may_send, chunks)
                .await?;
        tracing::info!(%from, meta = %snapshot.meta, "a snapshot was received");
        let held = snapshot.meta.last_log_id.map(|last| last.index);
        let response = receive_snapshot::install(&self.raft, vote, snapshot)
            .await
            .map_err(stopped)?;
        self.wait_until_stored(held, response.vote == vote).await?;
        Ok(Response::new(pb::SnapshotResponse {
            vote: Some(raft_codec::vote(&response.vote)),
        }))
    }

    async fn prove_fresh(
        &self,
        request: Request<pb::ProveFreshRequest>,
    ) -> Result<Response<pb::ProveFreshResponse>, Status> {
        let from = sender(&self.book, &request, request.get_ref().from)?;
        self.check_recorded_key(from, &proved_key(&request)?)
            .map_err(Status::failed_precondition)?;
        let wall_ms = request.get_ref().wall_ms;
        if let Some(reported) = &request.get_ref().state_digest {
            let (at, digest) = peer_codec::read_state_digest(reported).map_err(invalid)?;
            self.read_leases.comparison.record_report(from, at, digest);
        }
        let received = read_report(from, request.get_ref().report)?;
        self.enforcement.receive(received);
        self.proposer
            .room
            .record_report(from, request.get_ref().disk_full);
        let (knows, now) = (
            request.get_ref().knows_version,
            self.read_leases.clocks.boot(),
        );
        let versions = &self.proposer.versions;
        versions.record_gateways(from, &request.get_ref().outdated_gateways, now);
        versions.record_report(from, knows, now);
        let needed = self.proposer.published.state.read().version();
        if knows < needed {
            return Err(Status::failed_precondition(format!(
                "this node's release does not support cluster version {needed}: upgrade this node \
                 to the build that the rest of the cluster runs"
            )));
        }
        let known = (self.read_leases).adopt_refused(request.get_ref().refused.as_ref());
        let heartbeat_wait = Duration::from_millis(request.get_ref().heartbeat_wait_ms.into());
        let answer = self
            .read_leases
            .answer_peer(received, wall_ms, heartbeat_wait);
        let is_stale = request.get_ref().is_stale;
        match (answer.await).inspect(|lease| self.read_leases.note_lease(from, lease, is_stale)) {
            Ok(answer) => Ok(Response::new(pb::ProveFreshResponse {
                read_index: Some(raft_codec::log_id(&answer.read_index)),
                state: (answer.state).map(|(at, digest)| peer_codec::state_digest(at, &digest)),
                freshness_ms: answer.freshness_ms,
                compare_at: answer.compare_at.map(|at| at.0),
                knows_version: CLUSTER_VERSION,
                refused: self.enforcement.verifiers.refused_positions(known),
            })),
            // Not an error status, so that the node still takes part in the comparison that shows
            // which state most voters have.
            Err(LeaseRefusal::OtherHistory) => Ok(Response::new(pb::ProveFreshResponse {
                compare_at: self.read_leases.comparison.asked().map(|at| at.0),
                knows_version: CLUSTER_VERSION,
                ..pb::ProveFreshResponse::default()
            })),
            Err(refused @ LeaseRefusal::NotNow(_)) => Err(Status::unavailable(refused.to_string())),
            Err(refused @ LeaseRefusal::NotThisNode(_)) => {
                Err(Status::failed_precondition(refused.to_string()))
            }
        }
    }

    async fn recall(
        &self,
        request: Request<pb::RecallRequest>,
    ) -> Result<Response<pb::RecallResponse>, Status> {
        let from = sender(&self.book, &request, request.get_ref().from)?;
        let metrics = metrics_of(&self.raft);
        let held = metrics
            .replication
            .as_ref()
            .and_then(|matched| matched.get(&from.0));
        // Report only committed entries, because another leader may truncate the rest.
        let committed = self.read_leases.published.revision().0;
        Ok(Response::new(pb::RecallResponse {
            process: (self.enforcement.last_process(from)).map(|process| process.wire()),
            held: (held.copied().flatten()).map_or(0, |entry| entry.index.min(committed)),
        }))
    }

    async fn report_applied(
        &self,
        request: Request<pb::ReportAppliedRequest>,
    ) -> Result<Response<pb::ReportAppliedResponse>, Status> {
        let from = sender(&self.book, &request, request.get_ref().from)?;
        self.check_recorded_key(from, &proved_key(&request)?)
            .map_err(Status::permission_denied)?;
        let request = request.get_ref();
        let received = read_report(from, request.report)?;
        if request.ended_in.is_some() {
            self.proposer.versions.forget(from);
        }
        match request.ended_in {
            None => self.enforcement.receive(received),
            Some(term)
                if (self.enforcement).end(from, self.enforcement.trusted_part(received), term) => {}
            Some(term) => {
                return Err(Status::unavailable(format!(
                    "this node is not, or not yet, the leader of Raft term {term}"
                )));
            }
        }
        Ok(Response::new(pb::ReportAppliedResponse {}))
    }

    async fn await_enforced(
        &self,
        request: Request<pb::AwaitEnforcedRequest>,
    ) -> Result<Response<pb::AwaitEnforcedResponse>, Status> {
        sender(&self.book, &request, request.get_ref().from)?;
        let request = request.get_ref();
        let within = Duration::from_millis(request.within_ms).min(LONGEST_WAIT);
        let (revision, wait) = (Revision(request.revision), Wait::read(request.wait));
        let enforcement = self.enforcement.wait(revision, wait, within).await;
        Ok(Response::new(pb::AwaitEnforcedResponse {
            enforcement: enforcement.as_ref().map(Enforcement::wire),
        }))
    }

    async fn propose(
        &self,
        request: Request<pb::ProposeRequest>,
    ) -> Result<Response<pb::ProposeResponse>, Status> {
        let from = sender(&self.book, &request, request.get_ref().from)?;
        if let Err(why) = self.check_recorded_key(from, &proved_key(&request)?) {
            return Ok(Response::new(proposals::refused(why)));
        }
        let span = spans::called(FORWARDING, request.metadata());
        let answering = proposals::answer(&self.proposer, from, request.into_inner());
        let response = spans::run(span, answering).await.map_err(invalid)?;
        Ok(Response::new(response))
    }

    type ProposeGroupStream =
        Pin<Box<dyn Stream<Item = Result<pb::ProposeGroupResponse, Status>> + Send>>;

    async fn propose_group(
        &self,
        request: Request<pb::ProposeGroupRequest>,
    ) -> Result<Response<Self::ProposeGroupStream>, Status> {
        let key = proved_key(&request)?;
        let from = proved(&self.book, key.clone())?;
        self.check_recorded_key(from, &key)
            .map_err(Status::permission_denied)?;
        let commands = request.into_inner().commands;
        if !(1..=MAX_GROUP_COMMANDS).contains(&commands.len()) {
            return Err(Status::invalid_argument(format!(
                "a forwarded batch must have 1 to {MAX_GROUP_COMMANDS} commands"
            )));
        }
        for command in &commands {
            check_claim(from, command.from)?;
        }
        let responses = proposals::answer_group(self.proposer.clone(), from, commands);
        Ok(Response::new(Box::pin(responses.map(Ok))))
    }

    async fn change_membership(
        &self,
        request: Request<pb::ChangeMembershipRequest>,
    ) -> Result<Response<pb::ChangeMembershipResponse>, Status> {
        let from = sender(&self.book, &request, request.get_ref().from)?;
        self.check_recorded_key(from, &proved_key(&request)?)
            .map_err(Status::permission_denied)?;
        self.proposer
            .may_forward(from)
            .map_err(|error| Status::permission_denied(error.to_string()))?;
        let asked = ChangeRequest::read(request.get_ref()).ok_or_else(|| {
            Status::invalid_argument(
                "this build does not know the requested change: upgrade this node",
            )
        })?;
        let outcome = match ChangeSlot::begin(&self.asking, from) {
            Some(_slot) => self.members.change_here(asked).await,
            None => Err(ChangeError::NotYet(format!(
                "another change that node {from} requested is in progress: try again"
            ))),
        };
        Ok(Response::new(pb::ChangeMembershipResponse {
            outcome: Some(answered(outcome)),
        }))
    }

    async fn redeem(
        &self,
        request: Request<pb::RedeemRequest>,
    ) -> Result<Response<pb::RedeemResponse>, Status> {
        self.dispatch(request).await
    }

    async fn find_status_list(
        &self,
        request: Request<pb::FindStatusListRequest>,
    ) -> Result<Response<pb::FindStatusListResponse>, Status> {
        self.dispatch(request).await
    }

    async fn share_activity(
        &self,
        request: Request<pb::ShareActivityRequest>,
    ) -> Result<Response<pb::ShareActivityResponse>, Status> {
        self.dispatch(request).await
    }

    async fn forward(
        &self,
        request: Request<pb::ForwardRequest>,
    ) -> Result<Response<pb::ForwardResponse>, Status> {
        self.dispatch(request).await
    }

    async fn store_calls(
        &self,
        request: Request<pb::StoreCallsRequest>,
    ) -> Result<Response<pb::StoreCallsResponse>, Status> {
        self.dispatch(request).await
    }

    async fn get_handovers(
        &self,
        request: Request<pb::GetHandoversRequest>,
    ) -> Result<Response<pb::GetHandoversResponse>, Status> {
        self.dispatch(request).await
    }

    async fn list_log_files(
        &self,
        request: Request<pb::ListLogFilesRequest>,
    ) -> Result<Response<pb::ListLogFilesResponse>, Status> {
        self.dispatch(request).await
    }

    async fn read_log_file(
        &self,
        request: Request<pb::ReadLogFileRequest>,
    ) -> Result<Response<pb::ReadLogFileResponse>, Status> {
        self.dispatch(request).await
    }

    async fn tail_log(
        &self,
        request: Request<pb::TailLogRequest>,
    ) -> Result<Response<pb::TailLogResponse>, Status> {
        self.dispatch(request).await
    }

    async fn find_calls(
        &self,
        request: Request<pb::FindCallsRequest>,
    ) -> Result<Response<pb::FindCallsResponse>, Status> {
        self.dispatch(request).await
    }

    async fn read_calls(
        &self,
        request: Request<pb::ReadCallsRequest>,
    ) -> Result<Response<pb::ReadCallsResponse>, Status> {
        self.dispatch(request).await
    }

    async fn find_preview(
        &self,
        request: Request<pb::FindPreviewRequest>,
    ) -> Result<Response<pb::FindPreviewResponse>, Status> {
        self.dispatch(request).await
    }

    async fn read_spending(
        &self,
        request: Request<pb::ReadSpendingRequest>,
    ) -> Result<Response<pb::ReadSpendingResponse>, Status> {
        self.dispatch(request).await
    }

    async fn fetch_shared_keys(
        &self,
        request: Request<pb::FetchSharedKeysRequest>,
    ) -> Result<Response<pb::FetchSharedKeysResponse>, Status> {
        self.dispatch(request).await
    }

    async fn introduce(
        &self,
        request: Request<pb::IntroduceRequest>,
    ) -> Result<Response<pb::IntroduceResponse>, Status> {
        sender(&self.book, &request, request.get_ref().from)?;
        let metrics = self.raft.metrics();
        // The effective membership: keys and voters count as soon as they are appended.
        let membership = metrics.borrow_watched().membership_config.clone();
        Ok(Response::new(pb::IntroduceResponse {
            membership: Some(raft_codec::stored_membership(&membership)),
        }))
    }

    async fn probe_voters(
        &self,
        request: Request<pb::ProbeVotersRequest>,
    ) -> Result<Response<pb::ProbeVotersResponse>, Status> {
        sender(&self.book, &request, request.get_ref().from)?;
        let connections = &self.members.connections;
        let (reaches_majority, reached) = tokio::join!(
            connections.reaches_majority(),
            connections.count_reached(&request.get_ref().members)
        );
        Ok(Response::new(pb::ProbeVotersResponse {
            reaches_majority,
            reached,
        }))
    }

    async fn call_back(
        &self,
        request: Request<pb::CallBackRequest>,
    ) -> Result<Response<pb::CallBackResponse>, Status> {
        let from = sender(&self.book, &request, request.get_ref().from)?;
        if self.members.connections.call(from, Lane::Control).await {
            return Ok(Response::new(pb::CallBackResponse {}));
        }
        Err(Status::unavailable(format!("node {from} is unreachable")))
    }
}

/// The slot of a peer for a request that changes the membership. Each peer has only one, so that no
/// peer fills the queue in which the requests of operators wait.
struct ChangeSlot {
    all: Arc<Mutex<BTreeSet<NodeNumber>>>,
    peer: NodeNumber,
}

impl ChangeSlot {
    fn begin(all: &Arc<Mutex<BTreeSet<NodeNumber>>>, peer: NodeNumber) -> Option<Self> {
        let all = all.clone();
        let is_first = all.lock().insert(peer);
        // Built lazily: dropping a second slot would free the first.
        is_first.then(|| Self { all, peer })
    }
}

impl Drop for ChangeSlot {
    fn drop(&mut self) {
        self.all.lock().remove(&self.peer);
    }
}

fn read_report(from: NodeNumber, wire: Option<pb::Report>) -> Result<ReceivedReport, Status> {
    let report = wire.and_then(Report::read).ok_or_else(|| {
        Status::invalid_argument("the progress report does not identify a process")
    })?;
    Ok(ReceivedReport {
        from,
        report,
        fingerprint: wire.and_then(|wire| wire.fingerprint),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_has_one_change_in_progress_and_blocks_no_other_peer() {
        let all = Arc::default();
        let first = ChangeSlot::begin(&all, NodeNumber(2)).unwrap();
        for _ in 0..2 {
            assert!(ChangeSlot::begin(&all, NodeNumber(2)).is_none());
        }
        assert!(ChangeSlot::begin(&all, NodeNumber(3)).is_some());
        drop(first);
        assert!(ChangeSlot::begin(&all, NodeNumber(2)).is_some());
    }
}
