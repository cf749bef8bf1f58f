//! Findings of anomaly detection, and throttled agents.

use std::sync::Arc;

use chancery_credential::{Revision, SpiffeId, Subject};

use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::finding::{
    ClosedFinding, FindingRecord, FindingSpec, IDLE, MANUAL_THROTTLE_SIGNAL,
    MAX_AUTO_THROTTLES_PER_HOUR, MAX_FINDINGS, Slowing, Throttle,
};
use crate::state::row::{Row, RowKey};
use crate::transition::Transition;

impl Transition<'_> {
    /// Records a finding, or updates a matching open one. Also throttles the agent, or suspends it
    /// as idle, if the finding requests that and the settings and limits allow it.
    pub(crate) fn raise_finding(&mut self, spec: &FindingSpec) -> Result<Answer, Rejection> {
        spec.check()?;
        let now_ms = self.now.wall_clock_ms();
        if let Some(known) = self.state.duplicate_of(spec, now_ms) {
            return Err(Rejection::new(Reason::FindingKnown, known));
        }
        let is_holding = self
            .state
            .settings()
            .is_some_and(|it| it.hold_idle_days > 0);
        let held = spec.agent.as_ref().filter(|_| spec.hold && is_holding);
        let held = held.filter(|agent| !self.state.is_template(agent));
        if let Some(agent) = held {
            if self.state.idle_suspensions_left(now_ms) == 0 {
                return Err(Rejection::new(Reason::HoldsFull, "too many"));
            }
            self.suspend(&Subject::Agent(agent.clone()))?;
        }
        let held_ms = held.map(|_| now_ms);
        let is_slowing = self.state.settings().is_some_and(|it| it.throttle_on_alert);
        let throttled = (self.state.findings()).filter(|known| known.was_auto_throttled(now_ms));
        let may_slow = is_slowing && throttled.count() < MAX_AUTO_THROTTLES_PER_HOUR;
        self.put_finding(spec, spec.slow.filter(|_| may_slow), true, held_ms);
        Ok(Answer::Nothing)
    }

    pub(crate) fn throttle_agent(
        &mut self,
        agent: &SpiffeId,
        slow: Slowing,
    ) -> Result<Answer, Rejection> {
        if self.state.agent(agent).is_none() {
            return Err(Rejection::new(Reason::AgentUnknown, agent));
        }
        let spec = FindingSpec {
            agent: Some(agent.clone()),
            signal: MANUAL_THROTTLE_SIGNAL.into(),
            is_alert: false,
            what: "is slowed by an operator".into(),
            strength: 0,
            slow: Some(slow),
            hold: false,
        };
        spec.check()?;
        self.put_finding(&spec, Some(slow), false, None);
        Ok(Answer::Nothing)
    }

    /// Closes a finding and lifts its throttle.
    pub(crate) fn close_finding(
        &mut self,
        number: Revision,
        safe: bool,
    ) -> Result<Answer, Rejection> {
        let unknown = || Rejection::new(Reason::FindingUnknown, number);
        let known = self.state.finding(number).cloned().ok_or_else(unknown)?;
        if known.closed.is_some_and(|closed| closed.safe == safe) {
            return Ok(Answer::Nothing);
        }
        let at_ms = self.now.wall_clock_ms();
        self.put(Row::Finding(Arc::new(FindingRecord {
            closed: Some(ClosedFinding { at_ms, safe }),
            throttled: None,
            ..(*known).clone()
        })));
        self.emit(Event::FindingsChanged);
        Ok(Answer::Nothing)
    }

    /// Lifts the throttles of a resumed agent. Its findings stay open.
    pub(crate) fn lift_throttles(&mut self, agent: &SpiffeId) {
        let is_of = |known: &&Arc<FindingRecord>| {
            known.agent.as_ref() == Some(agent) && known.throttled.is_some()
        };
        let slowing: Vec<_> = self.state.findings().filter(is_of).cloned().collect();
        for known in slowing {
            self.put(Row::Finding(Arc::new(FindingRecord {
                throttled: None,
                ..(*known).clone()
            })));
            self.emit(Event::FindingsChanged);
        }
    }

    /// Exempts a resumed agent from idle suspension for a while, since an operator evidently needs
    /// it.
    pub(crate) fn exempt_from_idle_suspension(&mut self, agent: &SpiffeId) {
        if self
            .state
            .settings()
            .is_none_or(|it| it.hold_idle_days == 0)
        {
            return;
        }
        let at_ms = self.now.wall_clock_ms();
        let is_idle = |known: &&Arc<FindingRecord>| {
            known.agent.as_ref() == Some(agent) && *known.signal == *IDLE
        };
        let known = self.state.findings().rev().find(is_idle).cloned();
        let is_safe = (known.as_ref())
            .and_then(|known| known.closed)
            .is_some_and(|closed| closed.safe);
        let number = known.as_ref().map_or(self.revision, |known| known.number);
        if is_safe || self.state.finding(number).is_none() && !self.has_capacity_for_finding() {
            return;
        }
        let resumed = FindingRecord {
            number,
            agent: Some(agent.clone()),
            signal: IDLE.into(),
            is_alert: false,
            what: "was resumed".into(),
            strength: 1,
            raised_ms: known.as_ref().map_or(at_ms, |known| known.raised_ms),
            throttled: None,
            throttled_by_nodes_ms: None,
            closed: Some(ClosedFinding { at_ms, safe: false }),
            held_ms: known.and_then(|known| known.held_ms),
        };
        self.put(Row::Finding(Arc::new(resumed)));
        self.emit(Event::FindingsChanged);
    }

    fn has_capacity_for_finding(&self) -> bool {
        self.state.findings().len() < MAX_FINDINGS
    }

    fn put_finding(
        &mut self,
        spec: &FindingSpec,
        slow: Option<Slowing>,
        by_nodes: bool,
        held_ms: Option<u64>,
    ) {
        let now_ms = self.now.wall_clock_ms();
        let is_same = |known: &FindingRecord| {
            known.closed.is_none() && known.agent == spec.agent && known.signal == spec.signal
        };
        let open = self.state.findings().find(|known| is_same(known)).cloned();
        let open_held = open.as_ref().and_then(|open| open.held_ms);
        let throttled = slow.map(|slow| Throttle {
            tokens: slow.tokens,
            until_ms: now_ms.saturating_add(slow.lasts_ms),
        });
        let record = FindingRecord {
            // An open finding keeps its number when it is updated.
            number: open.as_ref().map_or(self.revision, |open| open.number),
            agent: spec.agent.clone(),
            signal: spec.signal.clone(),
            is_alert: spec.is_alert,
            what: spec.what.clone(),
            strength: spec.strength,
            raised_ms: open.as_ref().map_or(now_ms, |open| open.raised_ms),
            throttled_by_nodes_ms: match throttled.is_some() && by_nodes {
                true => Some(now_ms),
                false => open.as_ref().and_then(|open| open.throttled_by_nodes_ms),
            },
            throttled: throttled.or_else(|| open.and_then(|open| open.throttled)),
            closed: None,
            held_ms: held_ms.or(open_held),
        };
        if let Some(agent) = &spec.agent
            && slow.is_some()
        {
            self.revoke_kept_tokens(&Subject::Agent(agent.clone()));
        }
        let covered = self
            .state
            .findings()
            .filter(|finding| finding.is_covered_by(spec, now_ms));
        for covered in covered.cloned().collect::<Vec<_>>() {
            self.put(Row::Finding(Arc::new(FindingRecord {
                closed: Some(ClosedFinding {
                    at_ms: now_ms,
                    safe: false,
                }),
                throttled: None,
                ..(*covered).clone()
            })));
        }
        for number in self.state.findings_to_evict(now_ms) {
            if number != record.number {
                self.erase(RowKey::Finding(number));
            }
        }
        self.put(Row::Finding(Arc::new(record)));
        self.emit(Event::FindingsChanged);
    }
}
