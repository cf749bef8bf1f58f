//! The calls that services report, and what they say about an agent's audiences and grants.

use arcstr::ArcStr;
use chancery_credential::{Audience, AudiencePattern, SpiffeId};

use crate::{AgentActivity, HOUR_S, Kind, Reporting, Signal, UsedResource, signal};

/// An upper bound on a token's lifetime.
const LONGEST_TOKEN_S: u64 = HOUR_S;
/// The minimum of a throttle's default limit, in mints or calls per five minutes.
const LOWEST_LIMIT: u64 = 10;

/// Classifies the reported calls that are counted for an agent, by outcome and caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallKind {
    /// Accepted calls by the agent itself.
    Accepted,
    /// Accepted calls by another agent, with a token that this agent delegated.
    Delegated,
    /// Calls by the agent that were refused as not allowed.
    Refused,
    /// Calls by the agent that failed because of a throttle, a revocation or an outage.
    Blocked,
}

/// The calls of one kind that were reported for one agent and audience.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Calls {
    /// The agent.
    pub agent: SpiffeId,
    /// The audience that was called.
    pub audience: ArcStr,
    /// Whether the calls were accepted, delegated, refused or blocked.
    pub kind: CallKind,
    /// The number of calls.
    pub count: u32,
    /// When a node received the report, in seconds since the Unix epoch.
    pub at: u64,
}

/// What reported calls say about the use of an audience or a grant. Times are in seconds since the
/// Unix epoch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CallEvidence {
    /// The accepted calls, including those with tokens that the agent delegated.
    pub calls: u64,
    /// When the last accepted call was reported.
    pub last_call: Option<u64>,
    /// The start and end (Unix seconds) of the period in which every call would have been reported.
    /// `None` if there is no such period, so only mints are evidence of use.
    pub reported: Option<(u64, u64)>,
}

impl AgentActivity {
    pub(crate) fn add_calls(&mut self, calls: &Calls, at: u64) {
        let tally = match calls.kind {
            CallKind::Delegated => &mut self.delegated_calls,
            _ => &mut self.calls,
        };
        let tally = tally.get_or_insert_default();
        let count = u64::from(calls.count);
        match calls.kind {
            CallKind::Accepted | CallKind::Delegated => {
                if tally.first == 0 {
                    tally.first = at;
                }
                let audience = UsedResource {
                    kind: Kind::Audience,
                    name: calls.audience.clone(),
                };
                tally.count(at, count);
                tally.add_use(audience, at, count, &mut |_| {});
            }
            CallKind::Refused => {
                tally.refused = tally.refused.saturating_add(count);
                tally.probing.add(at, count);
            }
            CallKind::Blocked => tally.refused = tally.refused.saturating_add(count),
        }
    }

    /// When a call of the same kind to the same audience was last accepted.
    #[must_use]
    pub fn last_call_like(&self, calls: &Calls) -> Option<u64> {
        let tally = match calls.kind {
            CallKind::Accepted => self.calls.as_deref()?,
            CallKind::Delegated => self.delegated_calls.as_deref()?,
            CallKind::Refused | CallKind::Blocked => return None,
        };
        let mut called = tally.of(Kind::Audience);
        Some(called.find(|used| used.thing.name == calls.audience)?.last)
    }

    /// The signal for calls of this kind, if the agent has made too many of them.
    pub(crate) fn call_signal(&self, kind: CallKind, now: u64) -> Option<Signal> {
        let calls = self.calls.as_deref()?;
        match kind {
            CallKind::Accepted => signal::call_rate_signal(calls, now),
            CallKind::Refused => {
                let refused = calls.probing.refused;
                (refused >= signal::MANY_REFUSED).then_some(Signal::RefusedCalls { refused })
            }
            CallKind::Delegated | CallKind::Blocked => None,
        }
    }

    /// The agent's own calls, and those with tokens that it delegated.
    fn all_calls(&self) -> impl Iterator<Item = &Self> {
        (self.calls.as_deref().into_iter()).chain(self.delegated_calls.as_deref())
    }

    /// When the agent last minted a token, or a call with one of its tokens was last accepted. 0
    /// means never.
    #[must_use]
    pub fn last_active(&self) -> u64 {
        (self.all_calls()).fold(self.last, |last, calls| last.max(calls.last))
    }

    /// The default limit of a throttle: the agent's usual peak of tokens or calls in five minutes.
    /// Delegated calls count, because the throttle limits them too.
    #[must_use]
    pub fn usual_limit(&self, now: u64) -> u64 {
        let calls: u64 = self
            .all_calls()
            .map(|calls| calls.pace.usual_peak(now))
            .sum();
        calls.max(self.pace.usual_peak(now)).max(LOWEST_LIMIT)
    }

    /// The agent's accepted calls to audiences that match `pattern`, and the period that reports
    /// cover.
    #[must_use]
    pub fn call_evidence(
        &self,
        pattern: &AudiencePattern,
        reporting: &Reporting,
        now: u64,
    ) -> CallEvidence {
        let mut evidence = CallEvidence {
            reported: self.reported_period(pattern, reporting, now),
            ..CallEvidence::default()
        };
        let called = self.all_calls().flat_map(|calls| calls.of(Kind::Audience));
        for used in called.filter(|used| matches(pattern, &used.thing.name)) {
            evidence.calls = evidence.calls.saturating_add(used.minted);
            evidence.last_call = evidence.last_call.max(Some(used.last));
        }
        evidence
    }

    /// The period in which all of the agent's calls to audiences that match `pattern` are known:
    /// their services were reporting, and no entry was evicted.
    fn reported_period(
        &self,
        pattern: &AudiencePattern,
        reporting: &Reporting,
        now: u64,
    ) -> Option<(u64, u64)> {
        let expiry = |minted_at: u64| minted_at.saturating_add(LONGEST_TOKEN_S);
        let evicted_calls = self.all_calls().filter_map(Self::evicted_audiences_until);
        let mut since = evicted_calls.max().map_or(0, |last| last + 1);
        let exact = pattern.to_string();
        let mut until = None;
        if exact.ends_with('*') {
            since = since.max(self.evicted_audiences_until().map_or(0, expiry));
        } else {
            let (start, end) = reporting.period(&exact, now)?;
            (since, until) = (since.max(start), Some(end));
        }
        let minted = self.of(Kind::Audience);
        for used in minted.filter(|used| matches(pattern, &used.thing.name)) {
            // A service that has been silent since well before a mint may have stopped reporting.
            let period = reporting.period(&used.thing.name, now);
            match period.filter(|(_, end)| used.last <= end.saturating_add(HOUR_S)) {
                Some((start, end)) => {
                    since = since.max(start);
                    until = Some(until.map_or(end, |until: u64| until.min(end)));
                }
                None => since = since.max(expiry(used.last)),
            }
        }
        (since <= now).then_some((since, until?))
    }
}

fn matches(pattern: &AudiencePattern, audience: &str) -> bool {
    (audience.parse::<Audience>()).is_ok_and(|audience| pattern.matches(&audience))
}

#[cfg(test)]
mod tests;
