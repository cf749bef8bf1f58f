//! Holding, answering, claiming and voiding calls.

use std::sync::Arc;

use chancery_credential::{
    MAX_ACTORS, MAX_GRANT_SETS, MAX_OWNERS, PrincipalName, Revision, Subject,
};

use super::{
    CallAnswer, CallSpec, CallState, HeldCallRecord, MAX_CALL_HEADERS, MAX_HELD_CALLS,
    MAX_HELD_CALLS_OF_AGENT, MAX_HELD_CALLS_OF_RUN, MAX_HELD_CALLS_OF_SUBJECT,
    MAX_KEPT_CALLS_OF_SUBJECT, MAX_TEXT_BYTES,
};
use crate::command::event::Answer;
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::state::State;
use crate::state::row::{Row, RowKey};
use crate::transition::{Transition, refuse};

const MINUTE_MS: u64 = 60_000;
/// How long a request waits for an answer.
const PENDING_MS: u64 = 60 * MINUTE_MS;
/// How long an approval for one call waits for the agent to retry.
const APPROVED_MS: u64 = 30 * MINUTE_MS;
/// How long a retry is refused after a call was claimed or declined.
const REMEMBERED_MS: u64 = 10 * MINUTE_MS;
/// The longest approval for a time.
const LONGEST_APPROVAL_MS: u64 = 240 * MINUTE_MS;

impl State {
    /// Checks that a new request is valid and within the limits. A node does this before it proposes
    /// one, so that an agent that floods its queue adds nothing to the Raft log.
    ///
    /// # Errors
    /// [`Reason::HeldCallInvalid`], [`Reason::HeldCallsFull`].
    pub fn check_new_call(&self, spec: &CallSpec) -> Result<(), Rejection> {
        let is_text = |it: &str| it.len() <= MAX_TEXT_BYTES && !it.contains(char::is_control);
        if spec.summary.is_empty() || !is_text(&spec.summary) || !is_text(&spec.effect) {
            let why =
                "its summary and effect must have at most 1,024 bytes and no control characters";
            return refuse(Reason::HeldCallInvalid, why);
        }
        if spec.actors.len() > MAX_ACTORS
            || spec.owners.len() > MAX_OWNERS
            || spec.sets.len() > MAX_GRANT_SETS
        {
            return refuse(Reason::HeldCallInvalid, "its token names too many parties");
        }
        if (spec.headers.as_ref()).is_some_and(|it| it.hashes.len() > MAX_CALL_HEADERS) {
            return refuse(Reason::HeldCallInvalid, "it names too many headers");
        }
        let open = |subject: &Subject| self.held_calls_of(subject).filter(|it| it.is_open());
        let run = spec.run();
        let [agent, subject] = [spec.agent(), &spec.subject].map(|it| Subject::Agent(it.clone()));
        // One run of a service can act for many people, so apply the run's limit to each person
        // separately.
        let of_run = open(&run)
            .filter(|it| it.spec.run() == run && it.spec.subject == spec.subject)
            .count();
        // Also limit the number of stored calls per person, including calls that are already
        // approved or declined. Those still count toward `MAX_HELD_CALLS`, so one person could
        // otherwise fill the cluster's table by answering their own calls.
        let kept = self
            .held_calls_of(&subject)
            .filter(|it| !it.spec.actors.is_empty());
        let kept = kept.count() * usize::from(!spec.actors.is_empty());
        let of_subject = open(&subject).filter(|it| !it.spec.actors.is_empty());
        let of_subject = of_subject.count() * usize::from(!spec.actors.is_empty());
        let limits = [
            (of_run, MAX_HELD_CALLS_OF_RUN, "this run"),
            (of_subject, MAX_HELD_CALLS_OF_SUBJECT, spec.subject.as_str()),
            (kept, MAX_KEPT_CALLS_OF_SUBJECT, spec.subject.as_str()),
            (open(&agent).count(), MAX_HELD_CALLS_OF_AGENT, "this agent"),
            (self.tables.held_calls.len(), MAX_HELD_CALLS, "the cluster"),
        ];
        match limits.iter().find(|(count, most, _)| count >= most) {
            Some((_, most, who)) => refuse(Reason::HeldCallsFull, format_args!("{who} has {most}")),
            None => Ok(()),
        }
    }
}

impl Transition<'_> {
    /// Makes a request for approval, unless one already decides the call.
    pub(crate) fn hold_call(&mut self, spec: &CallSpec) -> Result<Answer, Rejection> {
        self.check_gateway()?;
        if self.state.held_call_for(spec).is_some() {
            return Ok(Answer::Nothing);
        }
        // The suspension may have been committed after the gateway verified the token.
        let mut subjects = spec.subjects().chain([Subject::Everything]);
        if let Some(subject) = subjects.find(|it| self.state.is_suspended(it)) {
            return refuse(Reason::ActorSuspended, subject);
        }
        self.state.check_new_call(spec)?;
        for earlier in self.with_same_scope(spec) {
            if spec.supersedes && matches!(earlier.state, CallState::Pending | CallState::Approved)
            {
                self.put_call(earlier, CallState::Superseded, REMEMBERED_MS);
            }
        }
        let call = HeldCallRecord {
            number: self.revision,
            spec: spec.clone(),
            state: CallState::Pending,
            holder: 0,
            asked_ms: self.now.wall_clock_ms(),
            ends_ms: 0,
            deadline_ms: 0,
            answered_by: None,
            reason: String::new(),
            status: 0,
        };
        self.put_call(call, CallState::Pending, PENDING_MS);
        Ok(Answer::Nothing)
    }

    pub(crate) fn answer_call(
        &mut self,
        number: Revision,
        answer: CallAnswer,
    ) -> Result<Answer, Rejection> {
        let mut call = self.known_call(number)?;
        (self.state).check_approver(self.actor, self.evidence.key(), &call, answer)?;
        if answer != CallAnswer::No && !self.state.is_confirmed(self.evidence.key(), self.now) {
            return refuse(Reason::PersonUnconfirmed, number);
        }
        let (state, lasts_ms) = match (answer, call.state) {
            (CallAnswer::For(ms), _) if !(MINUTE_MS..=LONGEST_APPROVAL_MS).contains(&ms) => {
                let why = "an approval for a time must last 1 minute to 4 hours";
                return refuse(Reason::HeldCallInvalid, why);
            }
            (CallAnswer::Once, CallState::Pending) => (CallState::Approved, APPROVED_MS),
            (CallAnswer::For(ms), CallState::Pending) => (CallState::ApprovedForATime, ms),
            (
                CallAnswer::No,
                CallState::Pending | CallState::Approved | CallState::ApprovedForATime,
            ) => (CallState::Declined, REMEMBERED_MS),
            // Too late for this attempt, but no other may follow it.
            (CallAnswer::No, CallState::Claimed) => {
                self.keep_claimed(call);
                return Ok(Answer::Nothing);
            }
            _ => return Err(changed(&call)),
        };
        if state == CallState::ApprovedForATime {
            // Their gateways hold them again, and find this approval.
            for other in self.with_same_scope(&call.spec) {
                if other.state == CallState::Pending {
                    self.erase(RowKey::HeldCall(other.number));
                }
            }
        }
        call.answered_by = Some(self.actor.clone());
        self.reason.clone_into(&mut call.reason);
        self.put_call(call, state, lasts_ms);
        Ok(Answer::Nothing)
    }

    /// Gives one holder the right to send a call, or takes it back from a holder that has sent nothing.
    /// A holder makes only one attempt, so a repeated or delayed command lets nobody else send.
    pub(crate) fn claim_call(
        &mut self,
        number: Revision,
        holder: u64,
        release: bool,
    ) -> Result<Answer, Rejection> {
        self.check_gateway()?;
        if holder == 0 {
            return refuse(Reason::HeldCallInvalid, "the holder must not be 0");
        }
        let mut call = self.known_call(number)?;
        match (call.state, call.holder == holder, release) {
            (CallState::Approved, _, false) => {
                call.holder = holder;
                self.put_call(call, CallState::Claimed, REMEMBERED_MS);
            }
            (CallState::Claimed, true, false) => {}
            (CallState::Claimed, true, true) => {
                let left_ms = call.deadline_ms.saturating_sub(self.now.wall_clock_ms());
                call.holder = 0;
                self.put_call(call, CallState::Approved, left_ms.min(APPROVED_MS));
            }
            _ => return Err(changed(&call)),
        }
        Ok(Answer::Nothing)
    }

    /// Stores the HTTP status of the API's response to a held call. The gateway that sent the call
    /// can then no longer give back its right to send it (its claim), so the approval cannot be
    /// used again.
    pub(crate) fn report_call(
        &mut self,
        number: Revision,
        holder: u64,
        status: u16,
    ) -> Result<Answer, Rejection> {
        self.check_gateway()?;
        let call = self.known_call(number)?;
        if holder == 0 || call.holder != holder {
            return Err(changed(&call));
        }
        self.keep_claimed(HeldCallRecord { status, ..call });
        Ok(Answer::Nothing)
    }

    /// Cancels the operator's unused approvals of held calls. Call this when the operator is
    /// removed or loses access.
    pub(crate) fn void_approvals_by(&mut self, operator: &PrincipalName) {
        self.void_approvals(|_, name| name == operator);
    }

    /// Drops the unused approvals of every operator who is neither registered nor signed in.
    pub(crate) fn void_approvals_of_absent_operators(&mut self) {
        self.void_approvals(|state, name| state.operator(name).is_none());
    }

    fn void_approvals(&mut self, is_affected: impl Fn(&State, &PrincipalName) -> bool) {
        let state = &*self.state;
        let calls = state.tables.held_calls.values().filter(
            |it| matches!(&it.answered_by, Some(Actor::Operator(by)) if is_affected(state, by)),
        );
        self.void(calls.cloned().collect());
    }

    /// Drops the requests and approvals of calls whose token names `subject`. A claimed or declined
    /// call stays, so that its retries are still refused, but its claim can no longer be returned.
    pub(crate) fn void_calls(&mut self, subject: &Subject) {
        // Including expired ones, which a correction of the wall clock could revive.
        let tables = &self.state.tables;
        let calls: Vec<_> = match subject {
            Subject::Everything => tables.held_calls.values().cloned().collect(),
            _ => (tables.call_subjects.get(subject).into_iter().flatten())
                .filter_map(|number| tables.held_calls.get(number).cloned())
                .collect(),
        };
        self.void(calls);
    }

    fn void(&mut self, calls: Vec<Arc<HeldCallRecord>>) {
        for call in calls {
            match call.state {
                CallState::Claimed => self.keep_claimed(HeldCallRecord::clone(&call)),
                CallState::Declined => {}
                _ => self.erase(RowKey::HeldCall(call.number)),
            }
        }
    }

    /// Makes a claim final, so that its holder cannot return it.
    fn keep_claimed(&mut self, mut call: HeldCallRecord) {
        if std::mem::take(&mut call.holder) != 0 {
            self.put(Row::HeldCall(Arc::new(call)));
        }
    }

    fn check_gateway(&self) -> Result<(), Rejection> {
        match self.actor {
            Actor::Service(name) if self.state.gateway(name).is_some() => Ok(()),
            other => refuse(Reason::RoleMissing, other),
        }
    }

    fn known_call(&self, number: Revision) -> Result<HeldCallRecord, Rejection> {
        let call = self.state.held_call(number);
        let call = call.filter(|call| call.left_ms(self.now) > 0);
        call.map(|call| HeldCallRecord::clone(call))
            .ok_or_else(|| Rejection::new(Reason::HeldCallUnknown, number))
    }

    fn with_same_scope(&self, spec: &CallSpec) -> Vec<HeldCallRecord> {
        let calls = self.state.held_calls_of(&spec.run());
        let same = calls
            .filter(|it| it.spec.scope == spec.scope && it.spec.has_same_caller(spec, &self.state));
        same.map(|it| HeldCallRecord::clone(it)).collect()
    }

    fn put_call(&mut self, call: HeldCallRecord, state: CallState, lasts_ms: u64) {
        self.put(Row::HeldCall(Arc::new(HeldCallRecord {
            state,
            ends_ms: self.now.log_ms.saturating_add(lasts_ms),
            deadline_ms: match state {
                CallState::Claimed => call.deadline_ms,
                _ => self.now.wall_clock_ms().saturating_add(lasts_ms),
            },
            ..call
        })));
    }
}

fn changed(call: &HeldCallRecord) -> Rejection {
    let state = match call.state {
        CallState::Pending => "has not been approved",
        CallState::Approved | CallState::ApprovedForATime => "has already been approved",
        CallState::Claimed => "may already have been sent",
        CallState::Declined => "has been declined",
        CallState::Superseded => "has been superseded by a call with another effect",
    };
    let about = format_args!("{} {state}", call.number);
    Rejection::new(Reason::HeldCallChanged, about)
}
