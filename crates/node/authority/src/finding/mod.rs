//! Findings of anomaly detection, and the agents that are throttled because of them.

mod transitions;

use std::collections::btree_map::{BTreeMap, Values};
use std::sync::Arc;

use arcstr::ArcStr;
use chancery_credential::{Revision, SpiffeId};

use crate::command::rejection::{Reason, Rejection};
use crate::state::State;
use crate::state::encoding::Canonical;
use crate::state::validate::{Broken, ensure};

/// Maximum number of stored findings. The oldest are evicted, closed ones first.
pub const MAX_FINDINGS: usize = 1_024;
/// Maximum length of a finding's description, in bytes.
pub const MAX_FINDING_BYTES: usize = 1_024;
/// Maximum number of agents that are throttled automatically per hour. More may be a false alarm,
/// so they are left to an operator.
pub const MAX_AUTO_THROTTLES_PER_HOUR: usize = 5;
/// Lower and upper bounds of the daily limit on suspensions of idle agents.
const MIN_IDLE_SUSPENSIONS_PER_DAY: usize = 5;
const MAX_IDLE_SUSPENSIONS_PER_DAY: usize = 50;
/// Shortest time for which an agent is throttled, in milliseconds: a minute.
pub const MIN_THROTTLE_MS: u64 = 60_000;
/// Longest time for which an agent is throttled, in milliseconds: a week.
pub const MAX_THROTTLE_MS: u64 = 7 * DAY_MS;
/// The signal name of the finding that records an operator's manual throttle.
pub const MANUAL_THROTTLE_SIGNAL: &str = "slowed";
/// The signal name of findings about idle agents.
pub const IDLE: &str = "idle";

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// How long an anomaly is not reported again after its finding was closed as safe, unless it
/// becomes an alert or more than doubles in strength.
const SAFE_SUPPRESSION_MS: u64 = 7 * DAY_MS;
/// A fleet-wide finding replaces the single-agent findings raised within this time before it.
const FLEET_MERGE_WINDOW_MS: u64 = 600_000;
const KEPT_MS: u64 = 90 * DAY_MS;
/// How long an idle finding that was closed as safe is suppressed. Over a year, for agents that run
/// annually.
const IDLE_SUPPRESSION_MS: u64 = 400 * DAY_MS;

/// An anomaly that a node detected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FindingSpec {
    /// The agent, or `None` for a finding about many agents.
    pub agent: Option<SpiffeId>,
    /// The name of the detector that fired, such as `pace`.
    pub signal: ArcStr,
    /// Whether the finding needs an operator's immediate attention.
    pub is_alert: bool,
    /// One sentence with the evidence.
    pub what: ArcStr,
    /// The anomaly's magnitude, comparable between findings with the same signal.
    pub strength: u64,
    /// The throttle to apply, if automatic throttling is enabled.
    pub slow: Option<Slowing>,
    /// Whether to suspend the agent as idle, if the settings enable that.
    pub hold: bool,
}

/// The rate and duration of a requested throttle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slowing {
    /// Maximum tokens per five minutes on each node.
    pub tokens: u64,
    /// The throttle's duration, in milliseconds.
    pub lasts_ms: u64,
}

/// A finding. Times are by the cluster wall clock, in milliseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FindingRecord {
    /// The primary key: the revision at which it was raised. Never after the applied revision.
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
    pub throttled: Option<Throttle>,
    /// When this finding throttled the agent automatically, even if the throttle has since been
    /// lifted.
    pub throttled_by_nodes_ms: Option<u64>,
    /// When it was closed.
    pub closed: Option<ClosedFinding>,
    /// When this finding caused the agent to be suspended as idle, if it did.
    pub held_ms: Option<u64>,
}

/// A throttle that has been applied to an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Throttle {
    /// Maximum tokens per five minutes on each node.
    pub tokens: u64,
    /// When the throttle ends, by the cluster wall clock, in milliseconds since the Unix epoch.
    pub until_ms: u64,
}

/// How a finding was closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClosedFinding {
    /// When the finding was closed, by the cluster wall clock, in milliseconds since the Unix
    /// epoch.
    pub at_ms: u64,
    /// Whether the finding was closed as a false alarm.
    pub safe: bool,
}

impl FindingSpec {
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        let is_sound = !self.signal.is_empty()
            && self.signal.len() <= 32
            && self.what.len() <= MAX_FINDING_BYTES
            && self
                .slow
                .is_none_or(|slow| (MIN_THROTTLE_MS..=MAX_THROTTLE_MS).contains(&slow.lasts_ms));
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

    /// How long the same finding is suppressed after this one was closed.
    fn quiet_ms(&self, closed: ClosedFinding) -> u64 {
        match (&*self.signal, closed.safe) {
            (IDLE, true) => IDLE_SUPPRESSION_MS,
            (IDLE, false) => KEPT_MS,
            (_, true) => SAFE_SUPPRESSION_MS,
            (_, false) => HOUR_MS,
        }
    }

    /// Whether the finding's retention period is over.
    pub(crate) fn is_past(&self, now_ms: u64) -> bool {
        let age_ms = now_ms.saturating_sub(self.raised_ms);
        match self.closed {
            None => age_ms >= KEPT_MS,
            Some(closed) => {
                now_ms.saturating_sub(closed.at_ms)
                    >= self.quiet_ms(closed).max(SAFE_SUPPRESSION_MS)
            }
        }
    }

    /// Whether the fleet-wide finding `fleet` supersedes this single-agent finding.
    pub(crate) fn is_covered_by(&self, fleet: &FindingSpec, now_ms: u64) -> bool {
        fleet.agent.is_none()
            && self.agent.is_some()
            && self.closed.is_none()
            && self.held_ms.is_none()
            && self.signal == fleet.signal
            && now_ms.saturating_sub(self.raised_ms) < FLEET_MERGE_WINDOW_MS
    }

    pub(crate) fn is_throttling(&self, now_ms: u64) -> bool {
        self.throttled
            .is_some_and(|throttle| throttle.until_ms > now_ms)
    }

    pub(crate) fn was_auto_throttled(&self, now_ms: u64) -> bool {
        (self.throttled_by_nodes_ms).is_some_and(|at_ms| now_ms.saturating_sub(at_ms) < HOUR_MS)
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
            throttled,
            throttled_by_nodes_ms,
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
        out.flag(throttled.is_some());
        if let Some(throttled) = throttled {
            out.u64(throttled.tokens);
            out.u64(throttled.until_ms);
        }
        out.u64(throttled_by_nodes_ms.unwrap_or(0));
        out.flag(closed.is_some());
        if let Some(closed) = closed {
            out.u64(closed.at_ms);
            out.flag(closed.safe);
        }
        // Omitted when absent, so that stored rows keep their digest.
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

    /// The findings to drop: those past their retention period, or evicted to fit a new one.
    pub(crate) fn findings_to_evict(&self, now_ms: u64) -> Vec<Revision> {
        // Dropping a finding lifts its throttle.
        let is_needed = |it: &FindingRecord| it.is_throttling(now_ms);
        let over = self
            .findings()
            .filter(|finding| finding.is_past(now_ms) && !is_needed(finding));
        let mut over: Vec<Revision> = over.map(|known| known.number).collect();
        if self.findings().len() >= MAX_FINDINGS + over.len() {
            // Evict closed idle findings late, because they keep rarely used agents from being
            // suspended.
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

    /// The number of the existing finding that makes `spec` a duplicate, if any, at wall clock
    /// `now_ms`.
    #[must_use]
    pub fn duplicate_of(&self, spec: &FindingSpec, now_ms: u64) -> Option<Revision> {
        let mut same = self.findings().rev().filter(|known| known.is_of(spec));
        let known = same.next()?;
        let is_quiet = known
            .closed
            .is_none_or(|closed| now_ms.saturating_sub(closed.at_ms) < known.quiet_ms(closed));
        (is_quiet && !known.is_surpassed_by(spec)).then_some(known.number)
    }

    /// How many more idle agents may be suspended now. The daily limit is 1 % of all agents,
    /// clamped to between 5 and 50.
    #[must_use]
    pub fn idle_suspensions_left(&self, now_ms: u64) -> usize {
        let is_recent = |at_ms: u64| now_ms.saturating_sub(at_ms) < DAY_MS;
        let held = (self.findings()).filter(|known| known.held_ms.is_some_and(is_recent));
        let most = (self.agent_count() / 100)
            .clamp(MIN_IDLE_SUSPENSIONS_PER_DAY, MAX_IDLE_SUSPENSIONS_PER_DAY);
        most.saturating_sub(held.count())
    }

    /// Whether the agent is a template for other agents, and so is not expected to mint tokens
    /// itself.
    #[must_use]
    pub fn is_template(&self, agent: &SpiffeId) -> bool {
        let mut rules = self
            .identity_providers()
            .flat_map(|identity_provider| &identity_provider.spec.rules);
        self.derived_from(agent) > 0 || rules.any(|rule| rule.like.as_ref() == Some(agent))
    }

    /// The throttles of open findings, by agent. An agent can have several.
    #[must_use]
    pub fn throttled(&self) -> BTreeMap<SpiffeId, Vec<Throttle>> {
        let mut all = BTreeMap::<_, Vec<Throttle>>::new();
        let open = self.findings().filter(|finding| finding.closed.is_none());
        for (agent, throttled) in
            open.filter_map(|finding| finding.agent.clone().zip(finding.throttled))
        {
            all.entry(agent).or_default().push(throttled);
        }
        all
    }
}
