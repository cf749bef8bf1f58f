//! Findings of anomaly detection, and the agents that are throttled because of them. Available from
//! cluster version 9.

use std::collections::btree_map::{BTreeMap, Values};
use std::sync::Arc;

use arcstr::ArcStr;
use chancery_credential::{Revision, SpiffeId};

use crate::bounds::LIMITS_SINCE;
use crate::encoding::Canonical;
use crate::rejection::{Reason, Rejection};
use crate::state::State;
use crate::validate::{Broken, ensure};

/// The cluster version from which on there are findings.
pub const FINDINGS_SINCE: u32 = 9;
/// The cluster version from which on nodes can suspend agents that nobody uses.
pub const HOLDS_SINCE: u32 = 10;
/// Findings that are kept. The oldest make room, closed ones first.
pub const MAX_FINDINGS: usize = 1_024;
/// Longest sentence of a finding, in bytes.
pub const MAX_FINDING_BYTES: usize = 1_024;
/// Agents that nodes slow within an hour. Whoever has more to slow is asked: it may be a false alarm.
pub const MAX_SLOWED_AN_HOUR: usize = 5;
/// Idle agents that are suspended within a day: so many at least, and at most.
const FEWEST_HELD_A_DAY: usize = 5;
const MOST_HELD_A_DAY: usize = 50;
/// Shortest time for which an agent is slowed, milliseconds: a minute.
pub const SHORTEST_SLOWING_MS: u64 = 60_000;
/// Longest time for which an agent is slowed, milliseconds: a week.
pub const LONGEST_SLOWING_MS: u64 = 7 * DAY_MS;
/// The signal of an agent that an operator slowed.
pub const SLOWED_BY_OPERATOR: &str = "slowed";
/// The signal of an agent that nobody uses.
pub const IDLE: &str = "idle";

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// What was called safe is not raised again for so long, unless it is twice as strong.
const SAFE_MS: u64 = 7 * DAY_MS;
/// A fleet's finding takes the place of those that were raised for single agents just before.
const TOGETHER_MS: u64 = 600_000;
const KEPT_MS: u64 = 90 * DAY_MS;
/// Whoever says that an idle agent is safe knows that it works once a year.
const SEASONAL_MS: u64 = 400 * DAY_MS;

/// What a node noticed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FindingSpec {
    /// The agent; `None`: many at once.
    pub agent: Option<SpiffeId>,
    /// The rule that it broke, such as `pace`.
    pub signal: ArcStr,
    /// Whether somebody should look now.
    pub is_alert: bool,
    /// One sentence with the evidence.
    pub what: ArcStr,
    /// How much of it there is, compared with other findings of the signal.
    pub strength: u64,
    /// How the agent is to be slowed, if the settings have it.
    pub slow: Option<Slowing>,
    /// Whether the agent is to be suspended, if the settings have it, because nobody uses it.
    pub hold: bool,
}

/// How an agent is slowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slowing {
    /// The most tokens within five minutes, at each node.
    pub tokens: u64,
    /// For how long, milliseconds.
    pub lasts_ms: u64,
}

/// A finding. Times are by the calendar, milliseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FindingRecord {
    /// The key of the table: the revision at which it was raised. Never after the applied revision.
    pub number: Revision,
    /// See [`FindingSpec::agent`].
    pub agent: Option<SpiffeId>,
    /// See [`FindingSpec::signal`].
    pub signal: ArcStr,
    /// See [`FindingSpec::is_alert`].
    pub is_alert: bool,
    /// See [`FindingSpec::what`].
    pub what: ArcStr,
    /// See [`FindingSpec::strength`].
    pub strength: u64,
    /// When it was raised.
    pub raised_ms: u64,
    /// How many tokens the agent may mint within five minutes at each node, and until when.
    pub slowed: Option<Slowed>,
    /// When nodes slowed the agent for it, whatever became of that since.
    pub slowed_by_nodes_ms: Option<u64>,
    /// When it was closed.
    pub closed: Option<ClosedFinding>,
    /// When the agent was suspended for it.
    pub held_ms: Option<u64>,
}

/// An agent that is slowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slowed {
    /// The most tokens within five minutes, at each node.
    pub tokens: u64,
    /// Until when, by the calendar, milliseconds since the Unix epoch.
    pub until_ms: u64,
}

/// How a finding was closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClosedFinding {
    /// When, by the calendar, milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// Whether it was nothing to worry about.
    pub safe: bool,
}

impl FindingSpec {
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        let is_sound = !self.signal.is_empty()
            && self.signal.len() <= 32
            && self.what.len() <= MAX_FINDING_BYTES
            && self.slow.is_none_or(|slow| {
                (SHORTEST_SLOWING_MS..=LONGEST_SLOWING_MS).contains(&slow.lasts_ms)
            });
        match is_sound {
            true => Ok(()),
            false => Err(Rejection::new(Reason::FindingInvalid, &self.signal)),
        }
    }
}

impl FindingRecord {
    fn is_of(&self, spec: &FindingSpec) -> bool {
        self.agent == spec.agent && self.signal == spec.signal
    }

    fn is_surpassed_by(&self, spec: &FindingSpec) -> bool {
        let is_exempt = *self.signal == *IDLE && self.closed.is_some();
        !is_exempt && (spec.is_alert && !self.is_alert || spec.strength / 2 > self.strength)
    }

    /// How long the same is not raised again after it was closed.
    fn quiet_ms(&self, closed: ClosedFinding) -> u64 {
        match (&*self.signal, closed.safe) {
            (IDLE, true) => SEASONAL_MS,
            (IDLE, false) => KEPT_MS,
            (_, true) => SAFE_MS,
            (_, false) => HOUR_MS,
        }
    }

    /// Whether the nodes need not keep it any more.
    pub(crate) fn is_past(&self, now_ms: u64) -> bool {
        let age_ms = now_ms.saturating_sub(self.raised_ms);
        match self.closed {
            None => age_ms >= KEPT_MS,
            Some(closed) => {
                now_ms.saturating_sub(closed.at_ms) >= self.quiet_ms(closed).max(SAFE_MS)
            }
        }
    }

    /// Whether a finding of many agents says it, too.
    pub(crate) fn is_covered_by(&self, fleet: &FindingSpec, now_ms: u64) -> bool {
        fleet.agent.is_none()
            && self.agent.is_some()
            && self.closed.is_none()
            && self.held_ms.is_none()
            && self.signal == fleet.signal
            && now_ms.saturating_sub(self.raised_ms) < TOGETHER_MS
    }

    pub(crate) fn is_throttling(&self, now_ms: u64) -> bool {
        self.slowed.is_some_and(|it| it.until_ms > now_ms)
    }

    pub(crate) fn was_slowed_by_nodes(&self, now_ms: u64) -> bool {
        (self.slowed_by_nodes_ms).is_some_and(|at_ms| now_ms.saturating_sub(at_ms) < HOUR_MS)
    }

    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self {
            number,
            agent,
            signal,
            is_alert,
            what,
            strength,
            raised_ms,
            slowed,
            slowed_by_nodes_ms,
            closed,
            held_ms,
        } = self;
        out.u64(number.0);
        out.text(agent.as_ref().map_or("", |agent| agent.as_str()));
        out.text(signal);
        out.flag(*is_alert);
        out.text(what);
        out.u64(*strength);
        out.u64(*raised_ms);
        out.flag(slowed.is_some());
        if let Some(slowed) = slowed {
            out.u64(slowed.tokens);
            out.u64(slowed.until_ms);
        }
        out.u64(slowed_by_nodes_ms.unwrap_or(0));
        out.flag(closed.is_some());
        if let Some(closed) = closed {
            out.u64(closed.at_ms);
            out.flag(closed.safe);
        }
        // Others have the bytes that builds without it know.
        if let Some(held_ms) = held_ms {
            out.u64(*held_ms);
        }
    }

    pub(crate) fn validate(&self, state: &State) -> Result<(), Broken> {
        let is_sound = self.number <= state.revision()
            && self.what.len() <= MAX_FINDING_BYTES
            && self.signal.len() <= 32;
        ensure(is_sound, format_args!("finding {} is invalid", self.number))
    }
}

impl State {
    /// A finding.
    #[must_use]
    pub fn finding(&self, number: Revision) -> Option<&Arc<FindingRecord>> {
        self.tables.findings.get(&number)
    }

    /// Every finding that is kept, the oldest first.
    pub fn findings(&self) -> Values<'_, Revision, Arc<FindingRecord>> {
        self.tables.findings.values()
    }

    /// The findings that are kept no longer, or that have to make room for another one.
    pub(crate) fn findings_over(&self, now_ms: u64) -> Vec<Revision> {
        // Dropping a finding lifts its throttle.
        let is_needed =
            |it: &FindingRecord| self.version() >= LIMITS_SINCE && it.is_throttling(now_ms);
        let over = self
            .findings()
            .filter(|it| it.is_past(now_ms) && !is_needed(it));
        let mut over: Vec<Revision> = over.map(|known| known.number).collect();
        if self.findings().len() >= MAX_FINDINGS + over.len() {
            // Those of seasonal agents go late: they keep the agents from being suspended.
            let worth = |known: &&Arc<FindingRecord>| match (known.closed, &*known.signal) {
                _ if is_needed(known) => (3, known.number),
                (Some(_), IDLE) => (2, known.number),
                (Some(_), _) => (0, known.number),
                (None, _) => (1, known.number),
            };
            let oldest = self.findings().min_by_key(worth);
            over.extend(oldest.map(|known| known.number));
        }
        over
    }

    /// The latest finding that `spec` would only repeat. `now_ms` is the cluster's wall clock.
    #[must_use]
    pub fn duplicate_of(&self, spec: &FindingSpec, now_ms: u64) -> Option<Revision> {
        let mut same = self.findings().rev().filter(|known| known.is_of(spec));
        let known = same.next()?;
        let is_quiet = known
            .closed
            .is_none_or(|closed| now_ms.saturating_sub(closed.at_ms) < known.quiet_ms(closed));
        (is_quiet && !known.is_surpassed_by(spec)).then_some(known.number)
    }

    /// How many idle agents may be suspended now: one in a hundred a day.
    #[must_use]
    pub fn idle_suspensions_left(&self, now_ms: u64) -> usize {
        let is_recent = |at_ms: u64| now_ms.saturating_sub(at_ms) < DAY_MS;
        let held = (self.findings()).filter(|known| known.held_ms.is_some_and(is_recent));
        let most = (self.agent_count() / 100).clamp(FEWEST_HELD_A_DAY, MOST_HELD_A_DAY);
        most.saturating_sub(held.count())
    }

    /// Whether programs are registered like this agent, so that it gets no tokens itself.
    #[must_use]
    pub fn is_template(&self, agent: &SpiffeId) -> bool {
        let mut rules = self.platforms().flat_map(|platform| &platform.spec.rules);
        self.derived_from(agent) > 0 || rules.any(|rule| rule.like.as_ref() == Some(agent))
    }

    /// How agents are slowed, perhaps in several ways.
    #[must_use]
    pub fn slowed(&self) -> BTreeMap<SpiffeId, Vec<Slowed>> {
        let mut all = BTreeMap::<_, Vec<Slowed>>::new();
        let open = self.findings().filter(|finding| finding.closed.is_none());
        for (agent, slowed) in open.filter_map(|it| it.agent.clone().zip(it.slowed)) {
            all.entry(agent).or_default().push(slowed);
        }
        all
    }
}
