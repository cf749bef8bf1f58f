//! Turns a call into a command, and the outcome of the command into an answer.

use std::time::Duration;

use chancery_authority::{
    Actor, Answer, Command, Consequences, Evidence, Kind, Reason, Rejection, RequestId, State,
};
use chancery_consensus::{Enforcement, Outcome, Proposal, ProposeError, VerifierLevel, Wait};
use chancery_credential::Revision;
use chancery_machine::SystemClock;
use chancery_revocation::Clock;
use chancery_server_listener::caller::{Caller, refuse};
use chancery_wire::{reasons::ReasonCode, v1};
use tonic::{Code, Status};

use crate::{
    Replica,
    enforcement::{read_wait, wait_message},
    feed::watch::wire_subject,
    parse,
    reach::{Reach, Revoked},
    reason,
};

/// How long a call waits for its command when the client does not say.
const DEFAULT_WAIT: Duration = Duration::from_secs(5);
const LONGEST_WAIT: Duration = Duration::from_secs(60);
/// How long before the caller's deadline an answer is sent, so that it arrives in time.
const ANSWER_MARGIN: Duration = Duration::from_millis(100);
/// How far a request id may be ahead of the cluster's time: half of what `apply` allows ahead of
/// log time. With more, a copy that was rejected through another node as too far ahead could wait
/// here until its time is acceptable, and be applied after all.
const MAX_AHEAD_MS: u64 = 30_000;

/// A committed command: its revision, its answer, and how far it is enforced.
pub struct CommittedCommand {
    pub revision: Revision,
    pub answer: Answer,
    pub enforcement: Enforcement,
    pub reason_cut: bool,
    /// The stage that the command waited for.
    wait: Wait,
    revoked: Option<Revoked>,
    consequences: Consequences,
}

impl Replica {
    /// Proposes a command in the caller's name and waits until this node has applied it, then until
    /// it is enforced as far as the caller wants or the caller's time is up; the answer says how
    /// far. A retry with the same request id gets the same answer, and waits for the same change.
    pub async fn command(
        &self,
        caller: &Caller,
        meta: Option<v1::CommandMeta>,
        command: Command,
    ) -> Result<CommittedCommand, Status> {
        let actor = caller.actor()?;
        self.command_of(caller, actor, caller.evidence, meta, command)
            .await
    }

    /// Like [`Self::command`], but returns only the `committed` field of the response.
    pub async fn commit(
        &self,
        caller: &Caller,
        meta: Option<v1::CommandMeta>,
        command: Command,
    ) -> Result<Option<v1::Committed>, Status> {
        let done = self.command(caller, meta, command).await?;
        Ok(Some(self.committed(&done)))
    }

    /// Like [`Self::command`], for a caller that authenticated as `actor` within the request
    /// itself.
    pub async fn command_of(
        &self,
        caller: &Caller,
        actor: Actor,
        evidence: Evidence,
        meta: Option<v1::CommandMeta>,
        command: Command,
    ) -> Result<CommittedCommand, Status> {
        let meta = meta.unwrap_or_default();
        let within = wait_at_most(&meta)?.min(answered_within(caller));
        let requested = read_wait(meta.wait)?;
        let (reach, consequences, is_from_files) = self.consensus.read_state(|state| {
            (
                Reach::of(state, &command, &actor),
                state.consequences(&command),
                // A node of the previous release would drop the flag from a pending change.
                meta.is_from_files && state.ends_dependants(),
            )
        });
        let stage = |answer: &Answer| requested.unwrap_or_else(|| reach.default_wait(answer));
        let request = match &meta.request_id {
            Some(id) if command.properties().is_stop() => request_id(id, u64::MAX)?,
            Some(id) => request_id(id, self.latest_time_ms())?,
            None => self.new_request()?,
        };
        let (reason, reason_cut) = reason::recorded(meta.reason, &command)?;
        let proposal = Proposal {
            command,
            actor,
            evidence,
            authorised_at: caller.authorised_at,
            reason,
            request,
            retried: caller.retried,
            awaited: stage(&Answer::Nothing) != Wait::Committed,
            is_from_files,
        };
        let began = SystemClock.now().boot;
        match self.consensus.propose(proposal, within).await {
            Ok(Outcome {
                revision,
                verdict: Ok(answer),
            }) => {
                if let Some(why) = answer.pending() {
                    return Err(rejected(&why));
                }
                let passed = SystemClock.now().boot.since(began).unwrap_or_default();
                let (wait, mut left) = (stage(&answer), within.saturating_sub(passed));
                if wait == Wait::Verifiers && meta.wait_at_most.is_none() {
                    left = (left + self.verifier_expiry()).min(answered_within(caller));
                }
                let enforcement = self.wait_enforced(revision, wait, left).await;
                Ok(CommittedCommand {
                    revision,
                    revoked: reach.revoked(&answer),
                    answer,
                    enforcement,
                    reason_cut,
                    wait,
                    consequences,
                })
            }
            Ok(Outcome {
                verdict: Err(rejection),
                ..
            }) => Err(rejected(&rejection)),
            Err(error) => Err(not_proposed(&error)),
        }
    }

    /// The time after which an unreachable verifier rejects all tokens.
    fn verifier_expiry(&self) -> Duration {
        let settings = self.settings();
        Duration::from_millis(settings.map_or(0, |it| VerifierLevel::All.outlive_ms(&it)))
    }

    /// The later of the cluster wall clock and this node's clock: either may be behind.
    fn latest_time_ms(&self) -> u64 {
        let wall_clock_ms = self.consensus.read_state(State::wall_clock_ms);
        wall_clock_ms.max(SystemClock::wall_ms())
    }

    /// A request id for a caller that chose none, and so does not retry.
    pub fn new_request(&self) -> Result<RequestId, Status> {
        self.consensus.new_request().map_err(|_| {
            refuse(
                Code::Unavailable,
                ReasonCode::NO_ENTROPY,
                "this node could not get random numbers from the operating system",
                "try another node",
            )
        })
    }

    /// Builds the `Committed` message of a response: consistency token and enforcement state.
    pub fn committed(&self, done: &CommittedCommand) -> v1::Committed {
        v1::Committed {
            consistency_token: self.token_for(done.revision),
            enforcement: Some(self.enforcement_message(done.revision, &done.enforcement)),
            reason_cut: done.reason_cut,
            side_effects: done.consequences.side_effects.clone(),
            not_ended: done.consequences.not_ended.clone().unwrap_or_default(),
            wait: wait_message(done.wait).into(),
            revoked: done.revoked.as_ref().map(|it| wire_subject(&it.subject)),
            revoked_audiences: done
                .revoked
                .iter()
                .flat_map(|it| it.audiences.clone())
                .collect(),
        }
    }
}

/// The time left until the caller's deadline, less a margin for delivering the response.
pub fn answered_within(caller: &Caller) -> Duration {
    let left = caller.answer_by.since(SystemClock::boot());
    left.unwrap_or_default().saturating_sub(ANSWER_MARGIN)
}

/// Validates a caller's request id against `now_ms`. A suspension or revocation may have any
/// timestamp: if the log rejects it, the command is proposed again with log time.
pub fn request_id(wire: &v1::RequestId, now_ms: u64) -> Result<RequestId, Status> {
    let random = wire
        .random
        .as_slice()
        .try_into()
        .map_err(|_| parse::invalid("meta.request_id.random", "expected 16 bytes"))?;
    let ahead_ms = wire.time_ms.saturating_sub(now_ms);
    if ahead_ms > MAX_AHEAD_MS {
        let why = format!(
            "the time is {ahead_ms} ms ahead of the cluster's clock: compare `date -u` on the \
             client and on the nodes, because one of the clocks is wrong"
        );
        return Err(parse::invalid("meta.request_id.time_ms", why));
    }
    Ok(RequestId {
        time_ms: wire.time_ms,
        random,
    })
}

pub fn wait_at_most(wire: &v1::CommandMeta) -> Result<Duration, Status> {
    wait_limit("meta.wait_at_most", wire.wait_at_most)
}

/// Parses a requested timeout, capped at `LONGEST_WAIT`; `DEFAULT_WAIT` if none is given.
pub fn wait_limit(name: &str, wire: Option<prost_types::Duration>) -> Result<Duration, Status> {
    let Some(requested) = wire else {
        return Ok(DEFAULT_WAIT);
    };
    let requested = Duration::try_from(requested)
        .map_err(|_| parse::invalid(name, "the duration is negative"))?;
    Ok(requested.min(LONGEST_WAIT))
}

/// Converts the state machine's rejection of a command to a gRPC status.
pub fn rejected(rejection: &Rejection) -> Status {
    let of_this_node = matches!(
        rejection.reason(),
        Reason::ViaUnknown | Reason::ViaQuarantined
    );
    let code = match rejection.kind() {
        // Another node may be able to carry it out, and a client tries the next one.
        _ if of_this_node => Code::Unavailable,
        Kind::NotFound => Code::NotFound,
        Kind::AlreadyExists => Code::AlreadyExists,
        Kind::PermissionDenied => Code::PermissionDenied,
        Kind::FailedPrecondition => Code::FailedPrecondition,
        Kind::InvalidArgument => Code::InvalidArgument,
        Kind::ResourceExhausted => Code::ResourceExhausted,
    };
    refuse(
        code,
        rejection.reason().reason_code(),
        rejection.fault(),
        rejection.remedy(),
    )
}

/// Converts the failure of a proposal to a gRPC status.
pub fn not_proposed(error: &ProposeError) -> Status {
    match error {
        ProposeError::Unknown(_) => refuse(
            Code::Unavailable,
            ReasonCode::OUTCOME_UNKNOWN,
            format!("it is not known whether the command was committed: {error}"),
            "send the command again with the same request id",
        ),
        // Only this node is refused, since it was removed or revoked. Nothing was changed, and a
        // client tries the next node.
        ProposeError::Refused(_) => refuse(
            Code::Unavailable,
            ReasonCode::NODE_NOT_ADMITTED,
            error.to_string(),
            "try another node, and ask an operator to check this node",
        ),
        ProposeError::TooLarge { .. } => refuse(
            Code::InvalidArgument,
            ReasonCode::TOO_LARGE,
            error.to_string(),
            "split the change into smaller commands",
        ),
        ProposeError::NoRoom => refuse(
            Code::ResourceExhausted,
            ReasonCode::DISKS_FULL,
            "the disks of most nodes are nearly full, and the remaining space is reserved for \
             suspensions and revocations",
            "free some space on the nodes' disks, then send the command again",
        ),
        _ => refuse(
            Code::Unavailable,
            ReasonCode::NO_LEADER,
            format!("nothing was changed: {error}"),
            "send the command again, to any node",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic_types::StatusExt;

    #[test]
    fn a_rejection_that_concerns_this_node_sends_the_client_to_another() {
        for reason in [Reason::ViaUnknown, Reason::ViaQuarantined] {
            let status = rejected(&Rejection::new(reason, 7));
            assert_eq!(status.code(), Code::Unavailable);
        }
    }

    #[test]
    fn a_request_id_that_is_far_ahead_is_refused_at_once() {
        let now_ms = SystemClock::wall_ms();
        let at = |time_ms| {
            let wire = v1::RequestId {
                time_ms,
                random: vec![7; 16],
            };
            request_id(&wire, now_ms)
        };
        assert!(at(now_ms + MAX_AHEAD_MS / 2).is_ok() && at(0).is_ok());
        let status = at(now_ms + 2 * MAX_AHEAD_MS).unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument);
        assert!(status.message().contains("one of the clocks is wrong"));
    }

    #[test]
    fn a_rejection_tells_the_caller_what_to_do() {
        for reason in Reason::ALL {
            let rejection = Rejection::new(*reason, "x");
            let status = rejected(&rejection);
            let details = status.get_error_details();
            assert_eq!(details.error_info().unwrap().reason, rejection.code());
            let remedy = &details.localized_message().unwrap().message;
            assert_eq!(remedy, rejection.remedy());
            assert!(!remedy.is_empty(), "{reason:?}");
            assert!(
                !status.message().contains(remedy.as_str()),
                "once is enough"
            );
        }
    }
}
