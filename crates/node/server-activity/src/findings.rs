//! Raises findings for detected anomalies while this node is the leader. All core nodes detect the
//! same anomalies, so a new leader can take over.

use std::{collections::BTreeMap, fmt::Write as _, time::Duration};

use chancery_activity::{AgentActivity, AgentAnomaly, Kind, Level, Signal};
use chancery_authority::{
    Command, FindingRecord, FindingSpec, IDLE, MAX_FINDING_BYTES, MAX_FINDINGS, Slowing,
};
use chancery_consensus::{Consensus, HistoryQuery};
use chancery_credential::{Revision, SpiffeId};
use chancery_machine::Rfc3339;
use tracing::warn;

use crate::AgentsActivity;

/// How long a follower keeps detected anomalies, in seconds, to raise them if it becomes leader.
const KEEP_S: u64 = 60;
/// The window, in seconds, in which different agents' anomalies of one kind are counted together.
const TOGETHER_S: u64 = 600;
/// Anomalies of one kind become a single finding once they affect this many agents, or 1% of all
/// agents if that is more.
const MANY: usize = 20;
/// The maximum number of findings raised per round, not counting those based on call reports.
const AT_ONCE: usize = 50;
/// The maximum number of findings based on services' call reports that are raised per round.
const REPORTED_AT_ONCE: usize = 5;
const MAX_OPEN_REPORTED: usize = 128;
const THROTTLE_DURATION: Duration = Duration::from_secs(3_600);
const PROPOSAL_WAIT: Duration = Duration::from_secs(2);
const DAY_S: u64 = 86_400;

/// Anomalies that have not been raised yet, with their detection times.
type Waiting = Vec<(u64, AgentAnomaly)>;

/// Turns detected anomalies into findings, and combines those that many agents share.
#[derive(Default)]
pub(crate) struct Detector {
    waiting: Waiting,
    /// For each kind of signal, the agents that triggered it and when they last did.
    recent: BTreeMap<&'static str, BTreeMap<SpiffeId, u64>>,
}

impl Detector {
    /// Queues the `noticed` anomalies and, on the leader, raises findings for all queued ones.
    /// `now` is in Unix seconds.
    pub(crate) async fn raise(
        &mut self,
        consensus: &Consensus,
        known: &AgentsActivity,
        noticed: Vec<AgentAnomaly>,
        now: u64,
    ) {
        self.waiting
            .extend(noticed.into_iter().map(|anomaly| (now, anomaly)));
        let status = consensus.status();
        let leads = status.leader == Some(status.node);
        if !leads {
            self.waiting
                .retain(|(at, _)| now.saturating_sub(*at) < KEEP_S);
            self.recent.clear();
            return;
        }
        let waiting = std::mem::take(&mut self.waiting);
        let specs = self.specs(known, waiting, now);
        let is_news = |spec: &FindingSpec| {
            consensus.read_state(|state| state.duplicate_of(spec, state.wall_clock_ms()).is_none())
        };
        let is_within_quota = |spec: &FindingSpec| {
            consensus.read_state(|state| has_capacity(state.findings().map(|it| &**it), spec))
        };
        let (reported, observed): (Vec<_>, Vec<_>) =
            (specs.into_iter()).partition(|spec| Signal::is_based_on_call_reports(&spec.signal));
        let observed = observed.into_iter().filter(is_news).take(AT_ONCE);
        let reported = reported.into_iter().filter(is_news).filter(is_within_quota);
        for mut spec in observed.chain(reported.take(REPORTED_AT_ONCE)) {
            if let Some(agent) = &spec.agent
                && let Some(changed) = changed_lately(consensus, agent, now).await
                && spec.what.len() + changed.len() <= MAX_FINDING_BYTES
            {
                spec.what = format!("{}{changed}", spec.what).into();
            }
            propose(consensus, spec).await;
        }
    }

    fn specs(&mut self, known: &AgentsActivity, waiting: Waiting, now: u64) -> Vec<FindingSpec> {
        let mut strongest: BTreeMap<(&'static str, SpiffeId), AgentAnomaly> = BTreeMap::new();
        for (at, noticed) in waiting {
            let name = noticed.signal.name();
            let of_kind = self.recent.entry(name).or_default();
            of_kind.insert(noticed.agent.clone(), at);
            let key = (name, noticed.agent.clone());
            let is_weaker = strongest.get(&key).is_some_and(|other| {
                let rank = |it: &AgentAnomaly| (it.signal.level(), it.signal.strength());
                rank(other) > rank(&noticed)
            });
            if !is_weaker {
                strongest.insert(key, noticed);
            }
        }
        for of_kind in self.recent.values_mut() {
            of_kind.retain(|_, at| now.saturating_sub(*at) < TOGETHER_S);
        }
        let many = known.read(|table| table.len() / 100).max(MANY);
        let is_fleets = |name: &str| {
            self.recent
                .get(name)
                .is_some_and(|agents| agents.len() >= many)
        };
        let mut specs: Vec<FindingSpec> = Vec::new();
        for ((name, agent), noticed) in &strongest {
            if !is_fleets(name) {
                let of_agent = known.read(|table| table.agent(agent).cloned());
                specs.push(of_one(noticed, &of_agent.unwrap_or_default(), now));
            } else if specs
                .iter()
                .all(|spec| spec.agent.is_some() || *spec.signal != **name)
            {
                let agents = self.recent.get(name).map_or(0, BTreeMap::len);
                specs.push(of_many(&noticed.signal, agents));
            }
        }
        specs
    }
}

/// Whether a finding based on call reports may be raised. It must fit the quota for such findings,
/// and must not evict an open finding or one about an idle agent.
fn has_capacity<'a>(findings: impl Iterator<Item = &'a FindingRecord>, spec: &FindingSpec) -> bool {
    let (mut kept, mut open_reported, mut is_open) = (0, 0, false);
    for known in findings {
        let is_closed = known.closed.is_some();
        kept += usize::from(!is_closed || *known.signal == *IDLE);
        if !is_closed && Signal::is_based_on_call_reports(&known.signal) {
            open_reported += 1;
            is_open |= known.agent == spec.agent && known.signal == spec.signal;
        }
    }
    kept < MAX_FINDINGS && (is_open || spec.agent.is_none() || open_reported < MAX_OPEN_REPORTED)
}

/// A suffix for a finding's text that says who changed the agent's registration and when; `None`
/// unless it changed within the last day.
async fn changed_lately(consensus: &Consensus, agent: &SpiffeId, now: u64) -> Option<String> {
    let changed_at = consensus.read_state(|state| Some(state.agent(agent)?.changed_at))?;
    let query = HistoryQuery {
        before: Some(Revision(changed_at.0 + 1)),
        most: 1,
        ..HistoryQuery::default()
    };
    let page = consensus.history(query).await.ok()?;
    let entry = page
        .entries
        .first()
        .filter(|entry| entry.revision == changed_at)?;
    let at_s = entry.time_ms() / 1_000;
    let since = Rfc3339::Seconds(at_s);
    (now.saturating_sub(at_s) < DAY_S)
        .then(|| format!("; {} changed its registration at {since}", entry.meta.actor))
}

fn of_one(noticed: &AgentAnomaly, agent: &AgentActivity, now: u64) -> FindingSpec {
    let mut what = noticed.signal.describe();
    // Writing to a string does not fail.
    if let Some((audience, percent)) = &noticed.mostly {
        let _ = write!(what, "; {percent} % were for {audience}");
    }
    let is_new = |first: u64| {
        now.saturating_sub(first) < DAY_S && first.saturating_sub(agent.first) >= DAY_S
    };
    let mut networks = agent.of(Kind::Network).filter(|used| is_new(used.first));
    if let Some(used) = networks.next() {
        let since = Rfc3339::Seconds(used.first);
        let _ = write!(
            what,
            "; it has been calling from {} since {since}",
            used.thing.name
        );
    }
    what.truncate(what.floor_char_boundary(MAX_FINDING_BYTES));
    // A service's reports never cause a throttle.
    let is_pace = matches!(noticed.signal, Signal::Pace { .. });
    let is_alert = noticed.signal.level() == Level::Alert;
    FindingSpec {
        agent: Some(noticed.agent.clone()),
        signal: noticed.signal.name().into(),
        is_alert,
        what: what.into(),
        strength: noticed.signal.strength(),
        slow: (is_pace && is_alert).then(|| Slowing {
            tokens: agent.usual_limit(now),
            lasts_ms: THROTTLE_DURATION.as_millis() as u64,
        }),
        hold: false,
    }
}

fn of_many(signal: &Signal, agents: usize) -> FindingSpec {
    let what = format!(
        "{agents} agents showed the same anomaly within ten minutes, so they probably share a \
         cause, such as a release; one of them {}",
        signal.describe()
    );
    FindingSpec {
        agent: None,
        signal: signal.name().into(),
        is_alert: true,
        what: what.into(),
        strength: agents as u64,
        slow: None,
        hold: false,
    }
}

pub(crate) async fn propose(consensus: &Consensus, spec: FindingSpec) {
    let raised = consensus.propose_own(Command::RaiseFinding(spec), "noticed", PROPOSAL_WAIT);
    if let Err(why) = raised.await {
        warn!(
            why,
            "an anomaly was detected, but could not be raised as a finding"
        );
    }
}

#[cfg(test)]
mod tests {
    use chancery_activity::RateWindow;
    use chancery_authority::ClosedFinding;

    use super::*;

    fn noticed(agent: usize) -> AgentAnomaly {
        AgentAnomaly {
            agent: format!("spiffe://example.org/{agent}").parse().unwrap(),
            signal: Signal::Pace {
                span: RateWindow::Hour,
                minted: 900,
                busiest: 100,
                level: Level::Alert,
            },
            mostly: Some(("https://ledger.example".into(), 97)),
        }
    }

    #[test]
    fn anomalies_of_many_agents_are_combined_into_one_finding() {
        let (mut validate, known) = (Detector::default(), AgentsActivity::default());
        let few = validate.specs(
            &known,
            (0..3).map(|number| (1_000, noticed(number))).collect(),
            1_000,
        );
        assert_eq!(few.len(), 3);
        assert_eq!(
            &*few[0].what,
            "minted 900 tokens within an hour; its peak in the last four weeks was 100; 97 % were for \
             https://ledger.example"
        );
        assert_eq!(few[0].slow.unwrap().tokens, 10);
        let many = validate.specs(
            &known,
            (3..40).map(|number| (1_100, noticed(number))).collect(),
            1_100,
        );
        let [fleet] = &many[..] else {
            panic!("{many:?}");
        };
        assert_eq!(
            (&fleet.agent, fleet.strength, fleet.slow),
            (&None, 40, None)
        );
    }

    fn call_alert(agent: usize) -> AgentAnomaly {
        AgentAnomaly {
            signal: Signal::CallPace {
                span: RateWindow::Hour,
                calls: 900,
                busiest: 100,
                level: Level::Alert,
            },
            ..noticed(agent)
        }
    }

    #[test]
    fn reported_calls_throttle_nobody_and_hide_no_mint_alert() {
        let (mut detector, known) = (Detector::default(), AgentsActivity::default());
        let one = detector.specs(&known, vec![(1_000, call_alert(0))], 1_000);
        assert_eq!((&*one[0].signal, one[0].slow), ("call-pace", None));
        let flood = (0..500).map(call_alert).chain([noticed(0)]);
        let specs = detector.specs(
            &known,
            flood.map(|anomaly| (1_000, anomaly)).collect(),
            1_000,
        );
        let [fleet, mints] = &specs[..] else {
            panic!("{specs:?}");
        };
        assert_eq!((&*fleet.signal, &fleet.agent), ("call-pace", &None));
        assert!(mints.agent.is_some() && mints.slow.is_some());
    }

    #[test]
    fn findings_from_reports_have_a_quota_and_evict_no_open_finding() {
        let open = |noticed: AgentAnomaly| FindingRecord {
            number: Revision(1),
            agent: Some(noticed.agent),
            signal: noticed.signal.name().into(),
            is_alert: true,
            what: "".into(),
            strength: 1,
            raised_ms: 0,
            throttled: None,
            throttled_by_nodes_ms: None,
            closed: None,
            held_ms: None,
        };
        let spec = |agent| of_one(&call_alert(agent), &AgentActivity::default(), 0);
        let reported: Vec<_> = (0..MAX_OPEN_REPORTED).map(call_alert).map(open).collect();
        let observed: Vec<_> = (0..MAX_FINDINGS).map(noticed).map(open).collect();
        assert!(has_capacity(reported.iter(), &spec(0)), "an update");
        for mut findings in [reported, observed] {
            assert!(!has_capacity(findings.iter(), &spec(5_000)));
            findings[0].closed = Some(ClosedFinding {
                at_ms: 0,
                safe: false,
            });
            assert!(has_capacity(findings.iter(), &spec(5_000)));
        }
    }
}
