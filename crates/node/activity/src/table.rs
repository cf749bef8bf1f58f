//! The activity table, which tracks the mints and reported calls of each agent.

use std::{borrow::Cow, collections::BTreeMap, net::IpAddr, ops::Bound};

use arcstr::ArcStr;
use chancery_credential::{InstanceNumber, SpiffeId};
use chancery_reasons as reasons;

use crate::{
    AgentActivity, CallKind, Calls, HOUR_S, Kind, Reporting, Reports, Signal, UsedResource,
    addresses::Instances, signal,
};

/// A count of one agent's token requests with identical attributes since the last report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Uses {
    /// The agent that asked.
    pub agent: SpiffeId,
    /// The requested audience.
    pub audience: Option<ArcStr>,
    /// The grant that allowed the requests.
    pub grant: Option<ArcStr>,
    /// Whether the agent said that nobody needed the tokens yet.
    pub is_prefetch: bool,
    /// The registered key that authenticated the requests.
    pub key: Option<ArcStr>,
    /// The network that the requests came from.
    pub network: Option<ArcStr>,
    /// The agent or person on whose behalf the tokens were requested.
    pub delegator: Option<ArcStr>,
    /// The reason code, if the requests were refused.
    pub refusal: Option<ArcStr>,
    /// The number of requests.
    pub requests: u32,
    /// When the last request arrived, in seconds since the Unix epoch.
    pub at: u64,
    /// An instance and the address that it minted from. If set, the entry counts no requests.
    pub instance: Option<(InstanceNumber, IpAddr)>,
}

impl Uses {
    /// An entry that only reports the address from which an instance minted.
    #[must_use]
    pub const fn by_instance(
        agent: SpiffeId,
        instance: InstanceNumber,
        address: IpAddr,
        at: u64,
    ) -> Self {
        Self {
            agent,
            audience: None,
            grant: None,
            is_prefetch: false,
            key: None,
            network: None,
            delegator: None,
            refusal: None,
            requests: 0,
            at,
            instance: Some((instance, address)),
        }
    }

    /// An entry that reports a call with a key that was removed from the agent.
    #[must_use]
    pub fn by_removed_key(agent: SpiffeId, network: ArcStr, at: u64) -> Self {
        Self {
            agent,
            audience: None,
            grant: None,
            is_prefetch: false,
            key: None,
            network: Some(network),
            delegator: None,
            refusal: Some(reasons::UNKNOWN_KEY.into()),
            requests: 1,
            at,
            instance: None,
        }
    }

    pub(crate) fn things(&self) -> impl Iterator<Item = UsedResource> {
        let grant = if self.is_prefetch {
            Kind::Prefetched
        } else {
            Kind::Grant
        };
        let things = [
            (Kind::Audience, &self.audience),
            (grant, &self.grant),
            (Kind::Key, &self.key),
            (Kind::Network, &self.network),
            (Kind::Delegator, &self.delegator),
        ];
        things.into_iter().filter_map(|(kind, name)| {
            let name = name.clone()?;
            Some(UsedResource { kind, name })
        })
    }
}

/// An anomaly, and the agent that caused it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentAnomaly {
    /// The agent.
    pub agent: SpiffeId,
    /// The anomaly that was detected.
    pub signal: Signal,
    /// For rate and refused-call signals: the agent's top audience in the report, and its
    /// percentage.
    pub mostly: Option<(ArcStr, u64)>,
}

/// Counts of mints or calls, by agent and then by audience.
type ByAudience<'a> = BTreeMap<&'a SpiffeId, BTreeMap<&'a ArcStr, u64>>;

fn by_audience(report: &[Uses]) -> ByAudience<'_> {
    let mut all = ByAudience::new();
    for uses in report.iter().filter(|uses| uses.refusal.is_none()) {
        if let Some(audience) = &uses.audience {
            let of_agent = all.entry(&uses.agent).or_default();
            *of_agent.entry(audience).or_default() += u64::from(uses.requests);
        }
    }
    all
}

fn calls_by_audience(report: &[Calls], kind: CallKind) -> ByAudience<'_> {
    let mut all = ByAudience::new();
    for calls in report.iter().filter(|calls| calls.kind == kind) {
        let of_agent = all.entry(&calls.agent).or_default();
        *of_agent.entry(&calls.audience).or_default() += u64::from(calls.count);
    }
    all
}

/// The audience with the highest count, and its share of the total in percent.
fn most(sums: &BTreeMap<&ArcStr, u64>) -> Option<(ArcStr, u64)> {
    let all: u64 = sums.values().sum();
    let (audience, most) = sums.iter().max_by_key(|(_, sum)| **sum)?;
    Some(((*audience).clone(), most.saturating_mul(100) / all.max(1)))
}

/// The table of each agent's mints and reported calls, in which anomalies are detected.
#[derive(Debug, Default)]
pub struct Activity {
    agents: BTreeMap<SpiffeId, AgentActivity>,
    /// The time since which the table includes every agent that minted, in seconds since the Unix
    /// epoch.
    since: u64,
    /// Samples of the cluster's revision by time, used to estimate a registration's age.
    revisions: BTreeMap<u64, u64>,
    instances: Instances,
    /// The audiences whose calls are reported.
    pub reporting: Reporting,
}

/// Enough revision samples for one per hour over 400 days, plus all of the last hour's.
const MAX_REVISIONS: usize = 11_000;
/// Maximum number of tracked agents, at about a kilobyte each. The longest inactive are evicted.
const MAX_AGENTS: usize = 250_000;
/// How many agents remain after an eviction. Reported calls add no agents beyond this, so they
/// never cause an eviction.
const KEPT_AGENTS: usize = MAX_AGENTS * 9 / 10;

impl Activity {
    /// Adds a node's report, and returns the anomalies in it. `now` is in seconds since the Unix
    /// epoch.
    pub fn add(&mut self, report: &[Uses], now: u64) -> Vec<AgentAnomaly> {
        let mut noticed = Vec::new();
        let mut too_fast = BTreeMap::new();
        for uses in report {
            // Clamp future timestamps, which would otherwise mask later activity.
            let (id, mut uses) = (&uses.agent, Cow::Borrowed(uses));
            if uses.at > now {
                uses.to_mut().at = now;
            }
            if let Some((instance, address)) = uses.instance {
                let signal = self.instances.add(instance, address, uses.at);
                noticed.extend(signal.map(|signal| AgentAnomaly {
                    agent: uses.agent.clone(),
                    signal,
                    mostly: None,
                }));
                continue;
            }
            let agent = self.agents.entry(uses.agent.clone()).or_default();
            agent.add(&uses, &mut |signal| {
                noticed.push(AgentAnomaly {
                    agent: uses.agent.clone(),
                    signal,
                    mostly: None,
                });
            });
            match signal::mint_rate_signal(agent, now) {
                Some(signal) => too_fast.insert(id, signal),
                None => too_fast.remove(id),
            };
        }
        let mut mostly = None;
        for (id, signal) in too_fast {
            let mostly = mostly.get_or_insert_with(|| by_audience(report));
            noticed.push(AgentAnomaly {
                mostly: mostly.get(id).and_then(most),
                agent: id.clone(),
                signal,
            });
        }
        noticed
    }

    /// Adds calls that services reported, and returns the anomalies among them. They change no
    /// figure or signal that is based on mints. `now`: seconds since the Unix epoch.
    pub fn add_calls(&mut self, report: &[Calls], now: u64) -> Vec<AgentAnomaly> {
        let mut signals = BTreeMap::new();
        for calls in report {
            let at = calls.at.min(now);
            if calls.kind == CallKind::Accepted {
                let reports = Reports {
                    first: at,
                    last: at,
                    lost: 0,
                };
                self.reporting.add(&calls.audience, reports);
            }
            if self.agents.len() >= KEPT_AGENTS && !self.agents.contains_key(&calls.agent) {
                self.reporting.note_loss(&calls.audience, at);
                continue;
            }
            let agent = self.agents.entry(calls.agent.clone()).or_default();
            agent.add_calls(calls, at);
            if let Some(signal) = agent.call_signal(calls.kind, now) {
                signals.insert((&calls.agent, signal.name()), (signal, calls.kind));
            }
        }
        let (mut accepted, mut refused) = (None, None);
        let noticed = signals.into_iter().map(|((agent, _), (signal, kind))| {
            let sums = match kind {
                CallKind::Refused => &mut refused,
                _ => &mut accepted,
            };
            let sums = sums.get_or_insert_with(|| calls_by_audience(report, kind));
            AgentAnomaly {
                agent: agent.clone(),
                signal,
                mostly: sums.get(agent).and_then(most),
            }
        });
        noticed.collect()
    }

    /// Merges an agent's activity from another node or a previous process. `now` is in seconds
    /// since the Unix epoch.
    pub fn merge(&mut self, id: SpiffeId, mut agent: AgentActivity, now: u64) {
        agent.forget_after(now);
        self.agents.entry(id).or_default().merge(agent);
    }

    /// The time since which the table includes every agent that minted, in seconds since the Unix
    /// epoch.
    #[must_use]
    pub const fn since(&self) -> u64 {
        self.since
    }

    /// Extends the table's coverage back to `since`, after a merge from another node or a previous
    /// process.
    pub fn known_since(&mut self, since: u64) {
        if self.since == 0 || since < self.since {
            self.since = since;
        }
    }

    /// Notes the revision of the state at a time, in seconds since the Unix epoch.
    pub fn note_revision(&mut self, at: u64, revision: u64) {
        // Drop later samples, which came from a clock that was ahead.
        self.revisions.split_off(&at);
        self.revisions.insert(at, revision);
        // Thin out samples older than an hour to one per hour.
        while let Some(needless) = self.redundant_sample(at.saturating_sub(HOUR_S)) {
            self.revisions.remove(&needless);
        }
        while self.revisions.len() > MAX_REVISIONS {
            self.revisions.pop_first();
        }
    }

    /// The time of the last sample before `end`, if another one less than an hour earlier makes it
    /// redundant.
    fn redundant_sample(&self, end: u64) -> Option<u64> {
        let mut previous = self.revisions.range(..end).rev();
        let ((last, _), (other, _)) = (previous.next()?, previous.next()?);
        (last - other < HOUR_S).then_some(*last)
    }

    /// Merges revision samples from another node or a previous process.
    pub fn add_revisions(&mut self, revisions: impl Iterator<Item = (u64, u64)>) {
        self.revisions.extend(revisions.take(MAX_REVISIONS));
    }

    /// The revision samples: a map from a time in Unix seconds to the cluster's revision then.
    #[must_use]
    pub const fn revisions(&self) -> &BTreeMap<u64, u64> {
        &self.revisions
    }

    /// Whether the samples show that the cluster had reached `revision` by the time `at`.
    #[must_use]
    pub fn was_registered_by(&self, revision: u64, at: u64) -> bool {
        let before = self.revisions.range(..=at).next_back();
        before.is_some_and(|(_, known)| revision <= *known)
    }

    /// The time of the earliest sample at or past `revision`, in seconds since the Unix epoch.
    #[must_use]
    pub fn reached_by(&self, revision: u64) -> Option<u64> {
        let mut later = self.revisions.iter().rev();
        let reached = later.by_ref().take_while(|(_, known)| **known >= revision);
        reached.last().map(|(at, _)| *at)
    }

    /// Evicts inactive instances and audiences and, if the table is over capacity, agents. `now` is
    /// in seconds since the Unix epoch.
    pub fn make_room(&mut self, now: u64) {
        self.instances.forget(now);
        self.reporting.forget_silent(now);
        if self.agents.len() <= MAX_AGENTS {
            return;
        }
        let mut last: Vec<u64> = self.agents.values().map(AgentActivity::touched).collect();
        let over = last.len() - KEPT_AGENTS;
        let (_, oldest, _) = last.select_nth_unstable(over);
        let oldest = *oldest;
        self.forget_before(oldest + 1);
        self.since = self.since.max(oldest + 1);
    }

    /// An agent's recorded activity; `None` if the table has no entry for it.
    #[must_use]
    pub fn agent(&self, id: &SpiffeId) -> Option<&AgentActivity> {
        self.agents.get(id)
    }

    /// The activity of the agents whose ids sort after `id`, for paging.
    pub fn after(
        &self,
        id: Option<&SpiffeId>,
    ) -> impl Iterator<Item = (&SpiffeId, &AgentActivity)> {
        let from = id.map_or(Bound::Unbounded, Bound::Excluded);
        self.agents.range::<SpiffeId, _>((from, Bound::Unbounded))
    }

    /// The number of agents in the table.
    #[must_use]
    pub fn len(&self) -> usize {
        self.agents.len()
    }

    /// Whether the table has no agents.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.agents.is_empty()
    }

    /// Drops agents that did nothing since a time, in seconds since the Unix epoch.
    pub fn forget_before(&mut self, at: u64) {
        self.agents.retain(|_, agent| agent.touched() >= at);
    }
}
