//! The streams that carry entries and heartbeats to a peer.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::{Stream, StreamExt, channel::mpsc};
use openraft::{
    base::BoxStream,
    errors::RPCError,
    network::{RPCOption, RPCTypes},
    raft::{AppendEntriesRequest, AppendError, AppendResult},
};
use parking_lot::Mutex;
use prost::Message as _;
use tonic::Status;

use super::{FIRST_PAUSE, Network, Rpc, longer, undecodable, unreachable};
use crate::{
    codec::peer as codec, peers::dialer::Lane, raft::Types,
    replication::reused_stream::ReusedStream,
};

/// The timeout for the next response on a stream, in addition to the time needed to transmit the
/// append. It is long enough for a peer with a slow disk.
const ANSWER_LIMIT: Duration = Duration::from_secs(3);
/// The lowest bandwidth that the time limits allow for, in bytes a second (128 kbit/s).
const LOWEST_BANDWIDTH: u64 = 16_000;
/// The time limit for opening a stream, which can include connecting to a distant peer. The
/// effective timeout is three quarters of this value, because requests use `RPCOption::soft_ttl`.
const OPEN_LIMIT: Duration = Duration::from_secs(5);
/// The maximum extra delay before a heartbeat is sent to a learner, to save CPU time. It is well
/// below the time after which the leader considers a learner unresponsive.
const LEARNER_DELAY: Duration = Duration::from_millis(250);

impl Network {
    /// Returns a predicate that fails, and sets `is_lost`, once the entries that the peer needs
    /// next are purged. Otherwise openraft would send empty appends forever instead of a snapshot.
    pub(super) fn sendable(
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

    /// Resolves when this node shuts down, so that streams to peers can be aborted. openraft keeps
    /// the log open until each stream has ended, so a frozen peer would otherwise delay the
    /// shutdown.
    fn stopped(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut stopping = self.stopping.subscribe();
        async move {
            let _ = stopping.wait_for(|is_stopping| *is_stopping).await;
        }
    }

    /// Returns a function to call after a timeout. It replaces the connection that carries log
    /// entries to this peer, because that connection may be stuck at a proxy, or may still have
    /// data of the timed-out stream queued.
    fn reconnect(&self) -> impl Fn() + Clone + Send + use<> {
        let (dialer, target, lane) = (self.dialer.clone(), self.target, self.lane);
        move || {
            if lane == Lane::Entries {
                dialer.disconnect(target, lane);
            }
        }
    }

    /// Opens a stream of appends.
    pub(super) async fn open(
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
        let outstanding = Arc::<Outstanding>::default();
        let (own, counted, awaited) = (self.own.0, outstanding.clone(), self.awaited.clone());
        let is_lost = Arc::new(AtomicBool::new(false));
        let sendable = self.sendable(is_lost.clone());
        let input = input.take_while(move |request| std::future::ready(sendable(request)));
        let requests = input.map(move |request| {
            let request = codec::append(own, request, awaited.is_awaited());
            counted.lock().push_back(request.encoded_len() as u64);
            request
        });
        let call = client.append(requests);
        // Allow at least `OPEN_LIMIT` for opening the stream. For a heartbeat, `Network::heartbeat`
        // still enforces its own shorter timeout.
        let option = RPCOption::new(option.hard_ttl().max(OPEN_LIMIT));
        let opened = tokio::select! {
            biased;
            () = self.stopped() => Err(unreachable(&Status::unavailable("this node is stopping"))),
            opened = self.call(RPCTypes::AppendEntries, &option, call) => opened,
        };
        let reconnect = self.reconnect();
        if matches!(opened, Err(RPCError::Timeout(_))) {
            reconnect();
        }
        let answers = self.paced(opened).await?;
        let answers = answers.map(|answer| match answer {
            Ok(answer) => codec::read_appended(answer).map_err(undecodable),
            Err(status) => Err(unreachable(&status)),
        });
        let answers = within_limit(answers, outstanding, reconnect);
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

    /// Sends one of openraft's heartbeats, with a timeout. openraft sends this peer no further
    /// heartbeat until this one finishes, so it must not wait indefinitely for the peer's disk.
    pub(super) async fn heartbeat(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: &RPCOption,
    ) -> Rpc<AppendResult<Types>> {
        let limit = option.hard_ttl();
        // Delay heartbeats to a learner to save CPU time. A learner starts no election and counts
        // for no quorum, so it needs fewer heartbeats than a voter. The delay stays below the
        // election timeout, in case the learner is promoted in the meantime.
        if !self.book.may_lead(self.target) {
            tokio::time::sleep(limit.min(LEARNER_DELAY)).await;
        }
        let answer = tokio::time::timeout(limit, self.append_one(request, option)).await;
        answer.unwrap_or_else(|_| Err(late()))
    }

    /// Sends one append, and notes whether the peer has accepted it.
    pub(super) async fn append_one(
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
}

fn late() -> RPCError<Types> {
    unreachable(&Status::deadline_exceeded(
        "the peer did not answer in time",
    ))
}

/// The sizes in bytes of the appends that are not answered yet, the oldest first.
type Outstanding = Mutex<VecDeque<u64>>;

/// The timeout for the response to an append of this size, measured from the previous response.
fn answer_limit(bytes: u64) -> Duration {
    ANSWER_LIMIT + Duration::from_millis(bytes.saturating_mul(1_000) / LOWEST_BANDWIDTH)
}

/// Wraps a stream of responses with a timeout. If a response is late, the stream calls `on_timeout`
/// and ends with an error. No timeout applies while no append is outstanding.
fn within_limit<T: Send + 'static>(
    answers: impl Stream<Item = Rpc<T>> + Send + Unpin + 'static,
    outstanding: Arc<Outstanding>,
    on_timeout: impl Fn() + Clone + Send + 'static,
) -> impl Stream<Item = Rpc<T>> + Send + 'static {
    futures::stream::unfold(Some(answers), move |answers| {
        let (outstanding, on_timeout) = (outstanding.clone(), on_timeout.clone());
        async move {
            let mut answers = answers?;
            loop {
                let oldest = outstanding.lock().front().copied();
                let limit = answer_limit(oldest.unwrap_or(0));
                match tokio::time::timeout(limit, answers.next()).await {
                    Ok(None) => return None,
                    Ok(Some(Err(error))) => return Some((Err(error), None)),
                    Ok(Some(Ok(answer))) => {
                        outstanding.lock().pop_front();
                        return Some((Ok(answer), Some(answers)));
                    }
                    Err(_) if oldest.is_none() => {}
                    Err(_) => {
                        on_timeout();
                        return Some((Err(late()), None));
                    }
                }
            }
        }
    })
}
