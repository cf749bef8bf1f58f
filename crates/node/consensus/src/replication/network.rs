//! openraft's network: its requests to other nodes, over gRPC. Every failure of the transport is an
//! error, never an answer.

mod appends;

use std::{
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use chancery_credential::NodeNumber;
use futures::{Stream, StreamExt};
use openraft::{
    AnyError, OptionalSend,
    base::{BoxFuture, BoxStream},
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable},
    network::{Backoff, RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2},
    raft::{
        AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderError,
        TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::Status;

use super::{acceptances::Acceptances, reused_stream::ReusedStream, send_snapshot};
use crate::{
    codec::{Undecodable, peer as codec},
    election_backoff::ElectionBackoff,
    enforcement::EnforcementWaits,
    log_store::FirstHeld,
    peer_record::PeerRecord,
    peers::{
        book::PeerBook,
        dialer::{Dialer, Lane, PeerClient},
    },
    raft::{Snapshot, Types, Vote},
    state_machine::SnapshotSource,
    transfers::Transfers,
};

type Rpc<T> = Result<T, RPCError<Types>>;

/// The timeout of a vote or a transfer, for which the peer may have to finish several slow syncs.
/// A request uses three quarters of it (`RPCOption::soft_ttl`).
const ELECTION_LIMIT: Duration = Duration::from_secs(8);
/// The maximum number of leadership transfer requests. At each, the successor waits up to an
/// election timeout for its log to be flushed.
const TRANSFER_ATTEMPTS: usize = 8;
/// The initial backoff after a peer could not be reached. It doubles up to `LONGEST_PAUSE`.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_millis(200);

/// Makes one [`Network`] for each peer and purpose.
#[derive(Clone)]
pub(crate) struct Networks {
    pub(crate) own: NodeNumber,
    /// Where this node's log begins.
    pub(crate) first_held: Arc<FirstHeld>,
    pub(crate) dialer: Arc<Dialer>,
    pub(crate) book: Arc<PeerBook>,
    pub(crate) transfers: Arc<Transfers>,
    pub(crate) awaited: Arc<EnforcementWaits>,
    pub(crate) acceptances: Arc<Acceptances>,
    /// Set while this node is stepping down as the leader.
    pub(crate) is_silent: Arc<AtomicBool>,
    /// Set when this node shuts down.
    pub(crate) stopping: watch::Sender<bool>,
    pub(crate) election_backoff: Arc<ElectionBackoff>,
}

impl RaftNetworkFactory<Types> for Networks {
    type Network = Network;

    async fn new_client(&mut self, target: u64, node: &PeerRecord) -> Network {
        self.network(target, node, Lane::Entries)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &PeerRecord) -> Network {
        self.network(target, node, Lane::Control)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &PeerRecord) -> Network {
        self.network(target, node, Lane::Snapshots)
    }
}

impl Networks {
    /// A network for short requests that openraft does not send itself.
    pub(crate) fn to_control(&self, target: u64, node: &PeerRecord) -> Network {
        self.network(target, node, Lane::Control)
    }

    fn network(&self, target: u64, record: &PeerRecord, lane: Lane) -> Network {
        Network {
            own: self.own,
            target: NodeNumber(target),
            record: record.clone(),
            lane,
            dialer: self.dialer.clone(),
            book: self.book.clone(),
            transfers: self.transfers.clone(),
            awaited: self.awaited.clone(),
            acceptances: self.acceptances.clone(),
            first_held: self.first_held.clone(),
            is_silent: self.is_silent.clone(),
            stopping: self.stopping.clone(),
            election_backoff: self.election_backoff.clone(),
            pause: FIRST_PAUSE,
            conversation: Mutex::new(None),
        }
    }
}

/// The client for one kind of Raft traffic to one peer.
pub(crate) struct Network {
    own: NodeNumber,
    target: NodeNumber,
    record: PeerRecord,
    /// The lane for appends. All other short requests use the control lane.
    lane: Lane,
    dialer: Arc<Dialer>,
    book: Arc<PeerBook>,
    transfers: Arc<Transfers>,
    awaited: Arc<EnforcementWaits>,
    acceptances: Arc<Acceptances>,
    first_held: Arc<FirstHeld>,
    is_silent: Arc<AtomicBool>,
    stopping: watch::Sender<bool>,
    election_backoff: Arc<ElectionBackoff>,
    /// The pause if the next stream cannot be opened.
    pause: Duration,
    /// The stream of the last single append, kept for reuse. The mutex is never locked: it only
    /// makes this type `Sync`, as openraft requires.
    conversation: Mutex<Option<ReusedStream>>,
}

impl Network {
    /// The peer's current record: openraft may have made this network before the peer's key was replaced.
    fn current_record(&self) -> PeerRecord {
        let known = self.book.record_of(self.target);
        known.unwrap_or_else(|| self.record.clone())
    }

    fn client(&self, lane: Lane) -> Rpc<PeerClient> {
        self.dialer
            .client(self.target, &self.current_record(), lane)
            .map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))
    }

    /// Sends one short request, within its time limit.
    async fn call<T>(
        &self,
        action: RPCTypes,
        option: &RPCOption,
        call: impl Future<Output = Result<tonic::Response<T>, Status>>,
    ) -> Rpc<T> {
        let limit = option.soft_ttl();
        match tokio::time::timeout(limit, call).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(unreachable(&status)),
            Err(_) => Err(RPCError::Timeout(Timeout {
                action,
                id: self.own.0,
                target: self.target.0,
                timeout: limit,
            })),
        }
    }
}

fn unreachable(status: &Status) -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::new(status))
}

fn undecodable(error: Undecodable) -> RPCError<Types> {
    RPCError::Network(NetworkError::new(&error))
}

impl RaftNetworkV2<Types> for Network {
    type SnapshotData = SnapshotSource;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Rpc<AppendResult<Types>> {
        self.append_one(request, &option).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Rpc<BoxStream<'s, Rpc<AppendResult<Types>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            if self.lane == Lane::Entries {
                return Ok(self.open(input, &option).await? as BoxStream<'s, _>);
            }
            // Heartbeats, each of which openraft sends as a stream of its own.
            let answers = futures::stream::unfold((self, input), move |(network, mut input)| {
                let option = option.clone();
                async move {
                    let request = input.next().await?;
                    let answer = network.heartbeat(request, &option).await;
                    Some((answer, (network, input)))
                }
            });
            Ok(Box::pin(answers) as BoxStream<'s, _>)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Rpc<VoteResponse<Types>> {
        let mut client = self.client(Lane::Control)?;
        let option = extend_timeout(&option);
        let call = client.vote(codec::vote_request(self.own.0, &request));
        let response = self.call(RPCTypes::Vote, &option, call).await?;
        codec::read_voted(response).map_err(undecodable)
    }

    /// Requests a pre-vote from the peer, unless the election backoff is active. An unreachable
    /// peer is an error, whereas openraft's default implementation grants the vote.
    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Rpc<VoteResponse<Types>> {
        if self.election_backoff.is_active() {
            let waiting = Status::unavailable("this node postpones elections after a slow sync");
            return Err(unreachable(&waiting));
        }
        let mut client = self.client(Lane::Control)?;
        let call = client.pre_vote(codec::vote_request(self.own.0, &request));
        let response = self.call(RPCTypes::PreVote, &option, call).await?;
        codec::read_voted(response).map_err(undecodable)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let client = self.client(Lane::Snapshots)?;
        let route = send_snapshot::Route {
            own: self.own,
            to: self.target,
            transfers: &self.transfers,
        };
        let sending = send_snapshot::send(client, route, vote, snapshot);
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = sending => sent.map_err(|error| {
                StreamingError::Unreachable(Unreachable::new(&AnyError::new(&error)))
            }),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<Types>> {
        let mut client = self.client(Lane::Control)?;
        let option = extend_timeout(&option);
        let mut attempts = 1..TRANSFER_ATTEMPTS;
        loop {
            self.election_backoff.start();
            let call = client.transfer_leader(codec::transfer(self.own.0, &request));
            let response = self.call(RPCTypes::TransferLeader, &option, call).await?;
            match codec::read_transferred(response).map_err(undecodable)? {
                Err(TransferLeaderError::LogNotFlushed { .. }) if attempts.next().is_some() => {}
                response => return Ok(response),
            }
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        let pauses = std::iter::successors(Some(FIRST_PAUSE), |pause| Some(longer(*pause)));
        Some(Backoff::new(pauses))
    }
}

fn longer(pause: Duration) -> Duration {
    (pause * 2).min(LONGEST_PAUSE)
}

/// Replaces the timeout that openraft suggests with one that allows for slow disks.
fn extend_timeout(option: &RPCOption) -> RPCOption {
    RPCOption::new(option.hard_ttl().max(ELECTION_LIMIT))
}

#[cfg(test)]
mod tests;
