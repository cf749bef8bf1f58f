//! Gets a command into the log: directly on the leader, from other nodes by one hop to the leader.
//! A command that is sent twice is applied once, by its request id. A command that may have been
//! appended is never reported as not appended.

mod appender;
mod forwarded;
mod forwarder;
mod groups;
mod hop;
mod request;
mod times;
mod version;

use std::{
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};

use chancery_authority::{Meta, OnFullDisk, Stamped};
use chancery_credential::NodeNumber;
use chancery_revocation::BootTime;
use request::{Encoded, was_refused_for_its_time};

pub(crate) use appender::Appender;
pub(crate) use forwarded::Forwarded;
pub(crate) use forwarder::Forwarder;
pub(crate) use times::LeaderLogTime;

use crate::{
    clock::{Clocks, Entropy},
    codec,
    command::EncodedCommand,
    disk_space::DiskMonitor,
    enforcement::EnforcementWaits,
    leadership::Leadership,
    outcome::{Outcome, Proposal, ProposeError},
    peers::{book::PeerBook, dialer::Dialer},
    precedence::{Budget, is_urgent},
    precheck::Precheck,
    published::Published,
    raft::Raft,
    skew::Skew,
    spans,
    status::{leader_of, voters_of},
    versions::Versions,
};

/// The method by which a command is forwarded to the leader, as its spans name it.
pub(crate) const FORWARDING: &str = "chancery.peer.v1.PeerService/Propose";

/// The pause before the next attempt: about the time in which an election makes progress.
const PAUSE: Duration = Duration::from_millis(25);

/// The resolution of the timestamps that the leader puts on commands.
const STAMP_RESOLUTION: Duration = Duration::from_millis(1);

/// What the caller states about its request.
#[derive(Clone, Copy)]
struct RequestFlags {
    /// Whether the caller sent the request before.
    retried: bool,
    /// Whether the caller waits until the change is enforced.
    awaited: bool,
}

/// Why an attempt had no outcome.
enum AttemptError {
    /// Nothing was appended; it can be tried again.
    Retry(String),
    Failed(ProposeError),
}

pub(crate) struct Proposer {
    pub(crate) own: NodeNumber,
    pub(crate) raft: Raft,
    pub(crate) published: Arc<Published>,
    pub(crate) book: Arc<PeerBook>,
    pub(crate) dialer: Arc<Dialer>,
    pub(crate) clocks: Arc<dyn Clocks>,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) skew: Arc<Skew>,
    pub(crate) precheck: Precheck,
    pub(crate) awaited: Arc<EnforcementWaits>,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) budget: Budget,
    pub(crate) appender: Appender,
    pub(crate) forwarder: Forwarder,
    pub(crate) room: Arc<DiskMonitor>,
    pub(crate) versions: Arc<Versions>,
    /// Log time while this node leads.
    pub(crate) counted: LeaderLogTime,
}

impl Proposer {
    /// Proposes a command of a caller of this node, and returns once this node has applied its
    /// outcome. A suspension or revocation is never refused for the time in its request id,
    /// whatever the clock of its caller and log time are: it is sent again with a time that the log
    /// accepts.
    pub(crate) async fn propose(
        &self,
        proposal: Proposal,
        within: Duration,
    ) -> Result<Outcome, ProposeError> {
        let Proposal {
            command,
            actor,
            evidence,
            authorised_at,
            reason,
            request,
            retried,
            awaited,
            is_from_files,
        } = proposal;
        if let Some(outcome) = self.version_missing_for(&command).await {
            return Ok(outcome);
        }
        let flags = RequestFlags { retried, awaited };
        let meta = Meta {
            actor,
            evidence,
            via: self.own,
            authorised_at,
            reason,
            request,
            digest: [0; 32],
            is_from_files,
        };
        let mut encoded = Encoded::with_digest(command, meta)?;
        let began = self.clocks.boot();
        let left = || self.left(began, within);
        loop {
            let outcome = self
                .propose_once(&encoded, flags, left().max(PAUSE))
                .await?;
            if !encoded.is_renewable() || !was_refused_for_its_time(&outcome) {
                return Ok(outcome);
            }
            if left().is_zero() {
                return Err(ProposeError::Unavailable {
                    reason: "this node is still synchronising with the cluster's replicated clock"
                        .into(),
                    leader: None,
                });
            }
            // The leader's stamp may be ahead of the log time that was applied, until its next
            // tick.
            tokio::time::sleep(PAUSE).await;
            encoded = encoded.with_time(self.request_time_ms())?;
        }
    }

    /// Proposes one request, and waits until this node has applied its outcome.
    async fn propose_once(
        &self,
        encoded: &Encoded,
        flags: RequestFlags,
        within: Duration,
    ) -> Result<Outcome, ProposeError> {
        let began = self.clocks.boot();
        let outcome = {
            let attempts = pin!(self.attempts(encoded, flags, within));
            self.timed(within, attempts).await?
        };
        let left = self.left(began, within).max(PAUSE);
        let applied = self.published.reach(outcome.revision, left).await;
        if !applied {
            let revision = outcome.revision;
            let reason =
                format!("this node has not yet applied the command's revision, {revision}");
            return Err(ProposeError::Unknown(reason));
        }
        Ok(outcome)
    }

    async fn attempts(
        &self,
        encoded: &Encoded,
        flags: RequestFlags,
        within: Duration,
    ) -> Result<Outcome, ProposeError> {
        let mut reason = None;
        let began = self.clocks.boot();
        let mut waiting = pin!(tokio::time::sleep(within));
        loop {
            let left = self.left(began, within);
            let attempt = match leader_of(&self.raft) {
                Some(leader) if leader == self.own => Some(self.append(encoded, flags, left).await),
                Some(leader) => Some(self.forward(leader, encoded, flags, left.max(PAUSE)).await),
                None => None,
            };
            match attempt {
                Some(Ok(outcome)) => return Ok(outcome),
                Some(Err(AttemptError::Failed(error))) => return Err(error),
                Some(Err(AttemptError::Retry(why))) => reason = Some(why),
                None => {}
            }
            // Between attempts no copy of this command is in flight.
            tokio::select! {
                () = tokio::time::sleep(PAUSE) => {}
                () = &mut waiting => {
                    let leader = leader_of(&self.raft).filter(|leader| *leader != self.own);
                    let reason = reason.unwrap_or_else(|| "no leader is known".to_owned());
                    return Err(ProposeError::Unavailable { reason, leader });
                }
            }
        }
    }

    /// What is left of the time `within` that began at `began`.
    fn left(&self, began: BootTime, within: Duration) -> Duration {
        let passed = self.clocks.boot().since(began).unwrap_or_default();
        within.saturating_sub(passed)
    }

    /// Limits the time of `work`. When the time is up, the command may have been appended, so its
    /// outcome is unknown. `work` is borrowed, because this future would otherwise hold it twice.
    async fn timed<T, E: From<ProposeError>>(
        &self,
        within: Duration,
        work: Pin<&mut impl Future<Output = Result<T, E>>>,
    ) -> Result<T, E> {
        // A little longer than the attempts have, so that they can report what they know.
        match tokio::time::timeout(within.saturating_add(PAUSE), work).await {
            Ok(done) => done,
            Err(_) => Err(ProposeError::Unknown("the request timed out".into()).into()),
        }
    }

    /// Appends a command on this node, if it leads and the outcome cannot be known without the log.
    /// A non-urgent command waits up to `within` for its share of the in-flight budget.
    async fn append(
        &self,
        encoded: &Encoded,
        flags: RequestFlags,
        within: Duration,
    ) -> Result<Outcome, AttemptError> {
        if let Some(why) = self.leadership.stalled() {
            return Err(AttemptError::Retry(why.to_string()));
        }
        if encoded.command.properties().on_full_disk == OnFullDisk::Refuse
            && self.room.is_short(self.own, voters_of(&self.raft))
        {
            return Err(AttemptError::Failed(ProposeError::NoRoom));
        }
        if let Some(outcome) = self.version_outcome(&encoded.command) {
            return Ok(outcome);
        }
        if self.awaits_gateways(&encoded.command) {
            let why = "the leader has just started, and is waiting for the gateways to reconnect";
            return Err(AttemptError::Retry(why.into()));
        }
        if let Some(outcome) = self.version_missing_for(&encoded.command).await {
            return Ok(outcome);
        }
        let now = self.clocks.boot();
        let mut stamped = Stamped {
            command: encoded.command.clone(),
            meta: encoded.meta.clone(),
            stamp: self.stamp(&encoded.command).await?,
        };
        let in_flight = self.precheck.in_flight(&stamped);
        let expected = self.precheck.outcome(&stamped, &in_flight, flags.retried);
        if let Some(outcome) = expected.await {
            return Ok(outcome);
        }
        let mut part = None;
        let is_urgent = is_urgent(&encoded.command, &encoded.meta.actor);
        if !is_urgent {
            let taking = self.budget.take(encoded.proposal.len());
            part = tokio::time::timeout(self.left(now, within), taking)
                .await
                .map_err(|_| {
                    AttemptError::Retry(
                        "the leader is overloaded with changes waiting to be written".into(),
                    )
                })?;
            // A command that has waited gets a new stamp.
            if self.left(now, STAMP_RESOLUTION).is_zero() {
                stamped.stamp = self.stamp(&encoded.command).await?;
            }
        }
        let command = EncodedCommand(codec::encode_stamped(&encoded.proposal, &stamped.stamp));
        let awaiting = flags.awaited.then(|| self.awaited.begin());
        let writing = (self.appender).append(command, is_urgent, (in_flight, awaiting, part));
        let written = spans::within("commit", pin!(writing)).await;
        if let Some(took) = self.clocks.boot().since(now) {
            metrics::histogram!("chancery_commit_seconds").record(took);
        }
        written
    }
}

fn unknown(why: impl std::fmt::Display) -> AttemptError {
    AttemptError::Failed(ProposeError::Unknown(why.to_string()))
}

impl From<ProposeError> for AttemptError {
    fn from(error: ProposeError) -> Self {
        Self::Failed(error)
    }
}
