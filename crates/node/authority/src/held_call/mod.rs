//! Calls that gateways hold until a person approves them.
//!
//! ```text
//! Pending ─► Approved ─► Claimed        at most one gateway may send the call
//!    ├─────► ApprovedForATime           the run may repeat the operation without a claim
//!    ├─────► Declined                   also from either approval
//!    └─────► Superseded                 also from Approved
//! ```
//!
//! A gateway claims an approved call before sending it, and then records the API's response status.
//! If the API definitely refused the call, a retry becomes a new request for approval.
//!
//! Every state expires by log time. Log time does not advance while the cluster is stopped, so
//! requests and approvals also expire by the cluster wall clock. Revoking the tokens of anything
//! that a call's token names, such as its agent or owner, voids the call's request and approval.

mod approvers;
mod transitions;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use chancery_credential::{
    ConnectionName, GrantSetName, InstanceNumber, OwnerName, Revision, SpiffeId, Subject,
};

use crate::cluster::wall_clock::Now;
use crate::command::details::Details;
use crate::command::stamped::Actor;
use crate::state::State;
use crate::state::encoding::Canonical;

/// Maximum number of held calls in any state.
pub const MAX_HELD_CALLS: usize = 16_384;
/// Maximum number of open approval requests that one run can have on behalf of one person or agent.
pub const MAX_HELD_CALLS_OF_RUN: usize = 16;
/// Maximum number of open requests for one person or delegating agent.
const MAX_HELD_CALLS_OF_SUBJECT: usize = 64;
/// Maximum number of held calls in any state for one person or delegating agent.
const MAX_KEPT_CALLS_OF_SUBJECT: usize = 1_024;
/// Maximum number of open requests of one agent.
const MAX_HELD_CALLS_OF_AGENT: usize = 1_024;
/// Longest summary, and longest effect, of a call, in bytes.
const MAX_TEXT_BYTES: usize = 1_024;
/// Maximum number of [`CallHeaders::hashes`].
pub const MAX_CALL_HEADERS: usize = 32;

/// Hashes that show in which headers two attempts of a call differ. They are informational, and do
/// not affect whether a call is approved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallHeaders {
    /// The hash of the call without its headers.
    pub rest: u64,
    /// Maps the name of each header that must match the approved call to a short hash of the
    /// header's value.
    pub hashes: BTreeMap<String, u32>,
}

/// A call that needs approval, as its gateway describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallSpec {
    /// The token's subject: the agent, a person, or the first agent of a delegation.
    pub subject: SpiffeId,
    /// The agents that act for the subject, starting with the caller.
    pub actors: Vec<SpiffeId>,
    /// The token's owners.
    pub owners: Vec<OwnerName>,
    /// The token's grant sets, which include its instances.
    pub sets: Vec<GrantSetName>,
    /// The connection that is called.
    pub connection: ConnectionName,
    /// The same for retries of the call, and different for any other effect.
    pub digest: [u8; 32],
    /// The hash of the operation and its resources.
    pub scope: [u8; 32],
    /// The operation and its resources.
    pub summary: String,
    /// What else the call is bound to, such as a commit.
    pub effect: String,
    /// Whether it supersedes the run's unclaimed requests with the same scope.
    pub supersedes: bool,
    /// Hashes of the call's HTTP headers.
    pub headers: Option<CallHeaders>,
}

/// The state of a held call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallState {
    /// Nobody has answered.
    Pending = 1,
    /// It may be sent once.
    Approved = 2,
    /// A gateway has the right to send it, and may have done so.
    Claimed = 3,
    /// The run may make any call with the same scope.
    ApprovedForATime = 4,
    /// It was declined.
    Declined = 5,
    /// The run has requested the same operation with another effect.
    Superseded = 6,
}

/// An approver's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallAnswer {
    /// The call may be sent once.
    Once,
    /// The run may make calls with the same scope for this many milliseconds.
    For(u64),
    /// The call may not be sent.
    No,
}

/// A held call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldCallRecord {
    /// The primary key: the revision at which the call was first held.
    pub number: Revision,
    /// The call.
    pub spec: CallSpec,
    /// Its state.
    pub state: CallState,
    /// The holder of the claim. 0 if there is none, or if the claim was voided.
    pub holder: u64,
    /// When it was first held, by the cluster wall clock, in milliseconds since the Unix epoch.
    pub asked_ms: u64,
    /// The log time at which its state expires, in milliseconds.
    pub ends_ms: u64,
    /// When its request or approval expires by the cluster wall clock. A claim keeps that of its approval.
    pub deadline_ms: u64,
    /// Who answered last.
    pub answered_by: Option<Actor>,
    /// The reason for that answer.
    pub reason: String,
    /// The HTTP status with which the API answered. 0 if it is unknown.
    pub status: u16,
}

impl CallSpec {
    /// The calling agent.
    #[must_use]
    pub fn agent(&self) -> &SpiffeId {
        self.actors.first().unwrap_or(&self.subject)
    }

    /// The instances in the token, starting with the caller's.
    pub fn instances(&self) -> impl Iterator<Item = InstanceNumber> {
        self.sets.iter().filter_map(InstanceNumber::from_set_name)
    }

    /// The actors and the subject.
    pub fn parties(&self) -> impl Iterator<Item = &SpiffeId> {
        self.actors.iter().chain([&self.subject])
    }

    /// Everything whose revocation voids the call, except [`Subject::Everything`].
    pub(crate) fn subjects(&self) -> impl Iterator<Item = Subject> {
        let owners = self.owners.iter().cloned().map(Subject::Owner);
        let sets = self.sets.iter().cloned().map(Subject::GrantSet);
        (self.parties().cloned().map(Subject::Agent))
            .chain(owners)
            .chain(sets)
    }

    /// The subject that covers the run: its instance, or an agent that calls with its own key.
    fn run(&self) -> Subject {
        let instance = self.instances().next().map(InstanceNumber::subject);
        instance.unwrap_or_else(|| Subject::Agent(self.agent().clone()))
    }

    /// The tenant of the call's token.
    #[must_use]
    pub fn tenant(&self, state: &State) -> Option<&OwnerName> {
        self.owners.iter().find(|it| state.is_tenant(it))
    }

    /// Whether both calls are from the same run, delegation chain and tenant, to the same connection.
    fn has_same_caller(&self, other: &Self, state: &State) -> bool {
        self.connection == other.connection
            && self.parties().eq(other.parties())
            && self.instances().eq(other.instances())
            && self.tenant(state) == other.tenant(state)
    }

    pub(crate) fn describe(&self, details: &mut Details) {
        details.field("call", format_args!("{:?}", self.summary));
        if !self.effect.is_empty() {
            details.field("effect", format_args!("{:?}", self.effect));
        }
    }
}

impl HeldCallRecord {
    /// Whether the request counts against the limits, which nobody but an approver can free.
    const fn is_open(&self) -> bool {
        matches!(
            self.state,
            CallState::Pending | CallState::Approved | CallState::Superseded
        )
    }

    /// Whether the API refused the call with a 4xx status, and so definitely did not execute it.
    /// 408 (Request Timeout) does not count, because the call may have been executed.
    #[must_use]
    pub const fn is_refused(&self) -> bool {
        matches!(self.status, 400..=407 | 409..=499)
    }

    /// The time until its state expires, in milliseconds.
    fn left_ms(&self, now: Now) -> u64 {
        let by_log = self.ends_ms.saturating_sub(now.log_ms);
        match self.state {
            CallState::Claimed | CallState::Declined => by_log,
            _ => by_log.min(self.deadline_ms.saturating_sub(now.wall_clock_ms())),
        }
    }

    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self {
            number,
            spec:
                CallSpec {
                    subject,
                    actors,
                    owners,
                    sets,
                    connection,
                    digest,
                    scope,
                    summary,
                    effect,
                    supersedes,
                    headers,
                },
            state,
            holder,
            asked_ms,
            ends_ms,
            deadline_ms,
            answered_by,
            reason,
            status,
        } = self;
        for number in [
            number.0,
            *state as u64,
            *holder,
            *asked_ms,
            *ends_ms,
            *deadline_ms,
        ] {
            out.u64(number);
        }
        for text in [
            subject.as_str(),
            connection.as_str(),
            summary,
            effect,
            reason,
        ] {
            out.text(text);
        }
        out.list(actors, |out, it| out.text(it.as_str()));
        out.list(owners, |out, it| out.text(it.as_str()));
        out.list(sets, |out, it| out.text(it.as_str()));
        out.list(answered_by.as_slice(), |out, it| out.display(it));
        out.fixed(digest);
        out.fixed(scope);
        out.flag(*supersedes);
        if *status != 0 || headers.is_some() {
            out.u64(u64::from(*status));
            out.list(headers.as_slice(), |out, CallHeaders { rest, hashes }| {
                out.u64(*rest);
                out.list(&Vec::from_iter(hashes), |out, (name, hash)| {
                    out.text(name);
                    out.u64(u64::from(**hash));
                });
            });
        }
    }
}

impl State {
    /// A held call that has not expired.
    #[must_use]
    pub fn held_call(&self, number: Revision) -> Option<&Arc<HeldCallRecord>> {
        let call = self.tables.held_calls.get(&number);
        call.filter(|call| self.held_call_left_ms(call) > 0)
    }

    /// The time until a held call's state expires, in milliseconds.
    #[must_use]
    pub fn held_call_left_ms(&self, call: &HeldCallRecord) -> u64 {
        call.left_ms(self.now())
    }

    /// The held calls after `number` that have not expired, oldest first.
    pub fn held_calls_after(&self, number: Revision) -> impl Iterator<Item = &Arc<HeldCallRecord>> {
        let range = (Bound::Excluded(number), Bound::Unbounded);
        let numbers = self.tables.held_calls.range(range).map(|(it, _)| *it);
        numbers.filter_map(|number| self.held_call(number))
    }

    /// The held calls that have not expired and whose token names `subject`, oldest first.
    pub fn held_calls_of(
        &self,
        subject: &Subject,
    ) -> impl Iterator<Item = &Arc<HeldCallRecord>> + use<'_> {
        let numbers = self.tables.call_subjects.get(subject).into_iter().flatten();
        numbers.filter_map(|number| self.held_call(*number))
    }

    /// Finds the same caller's latest earlier request that differs from `call` only in its headers.
    /// Returns that request and the names of the headers that differ.
    #[must_use]
    pub fn earlier_attempt<'a>(
        &'a self,
        call: &'a HeldCallRecord,
    ) -> Option<(&'a HeldCallRecord, BTreeSet<&'a String>)> {
        let own = call.spec.headers.as_ref()?;
        let earlier = (self.held_calls_of(&call.spec.run()))
            .filter(|it| it.number < call.number && it.spec.has_same_caller(&call.spec, self))
            .filter_map(|it| Some((it, it.spec.headers.as_ref()?)));
        let (earlier, other) = earlier.filter(|(_, it)| it.rest == own.rest).last()?;
        let names = own.hashes.keys().chain(other.hashes.keys());
        let names = names.filter(|it| own.hashes.get(*it) != other.hashes.get(*it));
        Some((earlier, names.collect()))
    }

    /// What decides a call: its run's request with the same digest, or else an approval for a time with
    /// the same scope.
    #[must_use]
    pub fn held_call_for(&self, spec: &CallSpec) -> Option<&Arc<HeldCallRecord>> {
        let own =
            || (self.held_calls_of(&spec.run())).filter(|it| it.spec.has_same_caller(spec, self));
        let is_same = |it: &&Arc<HeldCallRecord>| {
            it.spec.digest == spec.digest
                && !it.is_refused()
                && !matches!(
                    it.state,
                    CallState::Superseded | CallState::ApprovedForATime
                )
        };
        own().find(is_same).or_else(|| {
            own().find(|it| it.state == CallState::ApprovedForATime && it.spec.scope == spec.scope)
        })
    }
}
