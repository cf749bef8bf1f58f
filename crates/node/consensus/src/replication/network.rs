//! openraft's network: its requests to other nodes, over gRPC. Every failure of the transport is an
//! error, never an answer.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use chancery_credential::NodeNumber;
use futures::{Stream, StreamExt, channel::mpsc};
use openraft::{
    AnyError, OptionalSend,
    base::{BoxFuture, BoxStream},
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable},
    network::{Backoff, RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2},
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError,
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

/// How long a stream of entries may wait for an outstanding answer, before it is opened again. A
/// slow disk answers within this time.
const ANSWER_LIMIT: Duration = Duration::from_secs(3);
/// The timeout of a vote or a transfer, for which the peer may have to finish several slow syncs.
/// A request uses three quarters of it (`RPCOption::soft_ttl`).
const ELECTION_LIMIT: Duration = Duration::from_secs(8);
/// The maximum number of leadership transfer requests. At each, the successor waits up to an
/// election timeout for its log to be flushed.
const TRANSFER_ATTEMPTS: usize = 8;
/// The longest delay of a heartbeat to a learner. It keeps a learner well within the time after which
/// it counts as silent.
const LEARNER_DELAY: Duration = Duration::from_millis(250);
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

    /// Returns a predicate that fails, and sets `is_lost`, once the entries that the peer needs
    /// next are purged. Otherwise openraft would send empty appends forever instead of a snapshot.
    fn sendable(
        &self,
        is_lost: Arc<AtomicBool>,
    ) -> impl Fn(&AppendEntriesRequest<Types>) -> bool + Send + 'static {
        let first_held = self.first_held.clone();
        let sends_entries = self.lane == Lane::Entries;
        move |request| {
            let next = request
                .prev_log_id
                .map_or(0, |last| last.index.saturating_add(1));
            let goes_on = !sends_entries || !request.entries.is_empty() || next >= first_held.get();
            if !goes_on {
                is_lost.store(true, Ordering::Release);
            }
            goes_on
        }
    }

    /// Delays the report that entries could not be sent, longer each time. openraft pauses while it
    /// *sends*, but retries at once when no request was consumed. With a peer that refuses
    /// connections, that would be thousands of times a second. Heartbeats are paced by their own
    /// timer.
    async fn paced<T>(&mut self, opened: Rpc<T>) -> Rpc<T> {
        match (&opened, self.lane) {
            (Ok(_), _) => self.pause = FIRST_PAUSE,
            (Err(_), Lane::Entries) => {
                tokio::time::sleep(self.pause).await;
                self.pause = longer(self.pause);
            }
            (Err(_), _) => {}
        }
        opened
    }

    /// Resolves when this node shuts down. openraft keeps the log open until each stream has ended,
    /// so a frozen peer would otherwise delay the shutdown.
    fn stopped(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut stopping = self.stopping.subscribe();
        async move {
            let _ = stopping.wait_for(|is_stopping| *is_stopping).await;
        }
    }

    /// Opens a stream of appends.
    async fn open(
        &mut self,
        input: impl Stream<Item = AppendEntriesRequest<Types>> + Send + 'static,
        option: &RPCOption,
    ) -> Rpc<BoxStream<'static, Rpc<AppendResult<Types>>>> {
        // A new stream can begin with an empty append, which restarts the peer's election timer.
        if self.lane == Lane::Entries && self.is_silent.load(Ordering::Acquire) {
            let silent = Status::unavailable("this node is stepping down");
            return self.paced(Err(unreachable(&silent))).await;
        }
        let mut client = self.client(self.lane)?;
        let outstanding = Arc::new(AtomicU64::new(0));
        let (own, counted, awaited) = (self.own.0, outstanding.clone(), self.awaited.clone());
        let is_lost = Arc::new(AtomicBool::new(false));
        let sendable = self.sendable(is_lost.clone());
        let input = input.take_while(move |request| std::future::ready(sendable(request)));
        let requests = input.map(move |request| {
            counted.fetch_add(1, Ordering::Relaxed);
            codec::append(own, request, awaited.is_awaited())
        });
        let call = client.append(requests);
        let option = setup(option);
        let opened = tokio::select! {
            biased;
            () = self.stopped() => Err(unreachable(&Status::unavailable("this node is stopping"))),
            opened = self.call(RPCTypes::AppendEntries, &option, call) => opened,
        };
        let answers = self.paced(opened).await?;
        let answers = answers.map(|answer| match answer {
            Ok(answer) => codec::read_appended(answer).map_err(undecodable),
            Err(status) => Err(unreachable(&status)),
        });
        let answers = within_limit(answers, outstanding);
        // If the needed entries were purged, end the stream with an error, so that openraft
        // reconsiders what the peer needs.
        let end = futures::stream::once(async move {
            let lost = Status::out_of_range(
                "the entries that the peer needs have been purged from the Raft log",
            );
            (is_lost.load(Ordering::Acquire)).then(|| Err(unreachable(&lost)))
        });
        let end = end.filter_map(std::future::ready);
        Ok(Box::pin(answers.chain(end).take_until(self.stopped())))
    }

    /// Sends one of openraft's heartbeats. openraft sends no other to this peer meanwhile, so one that
    /// waits for the peer's disk must time out.
    async fn heartbeat(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: &RPCOption,
    ) -> Rpc<AppendResult<Types>> {
        let limit = option.hard_ttl();
        // A learner starts no election and counts for no quorum, so a voter's rate would only cost CPU
        // time. The delay stays below the election timeout of a learner that is promoted meanwhile.
        if !self.book.may_lead(self.target) {
            tokio::time::sleep(limit.min(LEARNER_DELAY)).await;
        }
        let answer = tokio::time::timeout(limit, self.append_one(request, option)).await;
        answer.unwrap_or_else(|_| Err(late()))
    }

    /// Sends one append, and notes whether the peer has accepted it.
    async fn append_one(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: &RPCOption,
    ) -> Rpc<AppendResult<Types>> {
        let (vote, sent_after) = (request.vote, self.acceptances.last_moment());
        let answer = self.append_in_turn(request, option).await?;
        if !matches!(answer, Err(AppendError::HigherVote(_))) {
            self.acceptances.note(self.target.0, vote, sent_after);
        }
        Ok(answer)
    }

    /// Sends one append and awaits its response, reusing the previous append's stream if possible.
    async fn append_in_turn(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: &RPCOption,
    ) -> Rpc<AppendResult<Types>> {
        let record = self.current_record();
        // Take the stream out, so that it is dropped with this call unless the response arrives.
        let kept = self.conversation.get_mut().take();
        if let Some(mut conversation) = kept.filter(|kept| kept.record == record)
            && let Some(Ok(answer)) = conversation.append(request.clone()).await
        {
            *self.conversation.get_mut() = Some(conversation);
            return Ok(answer);
        }
        let (requests, input) = mpsc::unbounded();
        // Send the append with the call that opens the stream. Waiting for the stream first would
        // cost a second round trip, and a heartbeat's timeout allows only one.
        let _ = requests.unbounded_send(request);
        let answers = self.open(input, option).await?;
        let mut conversation = ReusedStream {
            record,
            requests,
            answers,
        };
        let answer = conversation.answer().await.unwrap_or_else(|| {
            let closed = Status::unavailable("the peer closed the stream");
            Err(unreachable(&closed))
        })?;
        *self.conversation.get_mut() = Some(conversation);
        Ok(answer)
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

fn late() -> RPCError<Types> {
    unreachable(&Status::deadline_exceeded(
        "the peer did not answer in time",
    ))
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
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let client = self.client(Lane::Snapshots)?;
        let route = send_snapshot::Route {
            own: self.own,
            to: self.target,
            transfers: &self.transfers,
        };
        let sending = send_snapshot::send(client, route, vote, snapshot, option.soft_ttl());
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

/// The time limit for opening a stream. This can include connecting, for which a heartbeat's limit
/// is too short. [`Network::heartbeat`] still enforces that limit.
fn setup(option: &RPCOption) -> RPCOption {
    RPCOption::new(option.hard_ttl().max(ANSWER_LIMIT))
}

/// Ends a stream when an answer is outstanding for too long. A stream on which nothing was sent may
/// stay silent.
fn within_limit<T: Send + 'static>(
    answers: impl Stream<Item = Rpc<T>> + Send + Unpin + 'static,
    outstanding: Arc<AtomicU64>,
) -> impl Stream<Item = Rpc<T>> + Send + 'static {
    futures::stream::unfold(Some(answers), move |answers| {
        let outstanding = outstanding.clone();
        async move {
            let mut answers = answers?;
            loop {
                let before = outstanding.load(Ordering::Relaxed);
                match tokio::time::timeout(ANSWER_LIMIT, answers.next()).await {
                    Ok(None) => return None,
                    Ok(Some(Err(error))) => return Some((Err(error), None)),
                    Ok(Some(Ok(answer))) => {
                        // An answer without a request would be the peer's fault; the
                        // count only decides how long to wait.
                        let answered = |outstanding: u64| outstanding.checked_sub(1);
                        let _ = outstanding.fetch_update(
                            Ordering::Relaxed,
                            Ordering::Relaxed,
                            answered,
                        );
                        return Some((Ok(answer), Some(answers)));
                    }
                    Err(_) if before == 0 => {}
                    Err(_) => return Some((Err(late()), None)),
                }
            }
        }
    })
}

#[cfg(test)]
mod tests;
