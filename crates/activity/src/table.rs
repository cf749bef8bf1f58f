//! The activity table, which has every agent that has requested a token.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    ops::Bound,
};

use arcstr::ArcStr;
use chancery_credential::{InstanceNumber, SpiffeId};

use crate::{
    AgentActivity, CallKind, Calls, HOUR_S, Kind, Reporting, Reports, Signal, UsedResource,
    addresses::Instances, signal,
};

/// As many requests as one agent made in the same way since the last report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Uses {
    /// The agent that asked.
    pub agent: SpiffeId,
    /// For which service.
    pub audience: Option<ArcStr>,
    /// Under which grant.
    pub grant: Option<ArcStr>,
    /// By which registered key.
    pub key: Option<ArcStr>,
    /// From which network.
    pub network: Option<ArcStr>,
    /// For whom it acts by them.
    pub delegator: Option<ArcStr>,
    /// Why they were refused, if they were.
    pub refusal: Option<ArcStr>,
    /// How many.
    pub requests: u32,
    /// When the last of them came, seconds since the Unix epoch.
    pub at: u64,
    /// Set to say only that an instance got tokens, and its address.
    pub instance: Option<(InstanceNumber, IpAddr)>,
}

impl Uses {
    /// Says only that an instance got tokens, and its address.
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
            key: None,
            network: None,
            delegator: None,
            refusal: None,
            requests: 0,
            at,
            instance: Some((instance, address)),
        }
    }

    /// Says that somebody called with a key that was the agent's, and is registered no more.
    #[must_use]
    pub fn by_former_key(agent: SpiffeId, network: ArcStr, at: u64) -> Self {
        Self {
            agent,
            audience: None,
            grant: None,
            key: None,
            network: Some(network),
            delegator: None,
            refusal: Some(signal::UNKNOWN_KEY.into()),
            requests: 1,
            at,
            instance: None,
        }
    }

    pub(crate) fn things(&self) -> impl Iterator<Item = UsedResource> {
        let things = [
            (Kind::Audience, &self.audience),
            (Kind::Grant, &self.grant),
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

/// A signal, and whose it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Noticed {
    /// The agent.
    pub agent: SpiffeId,
    /// What it did.
    pub signal: Signal,
    /// For which service most of it was just now, and how much of it, percent.
    pub mostly: Option<(ArcStr, u64)>,
}

/// How many tokens each agent got, for each service.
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

/// The service that an agent got most tokens for, and their part of all, percent.
fn most(sums: &BTreeMap<&ArcStr, u64>) -> Option<(ArcStr, u64)> {
    let all: u64 = sums.values().sum();
    let (audience, most) = sums.iter().max_by_key(|(_, sum)| **sum)?;
    Some(((*audience).clone(), most.saturating_mul(100) / all.max(1)))
}

/// What all agents did.
#[derive(Debug, Default)]
pub struct Activity {
    agents: BTreeMap<SpiffeId, AgentActivity>,
    /// Every agent that got a token since then is there, seconds since the Unix epoch.
    since: u64,
    /// The revision of the cluster's state at some times: it tells how old a registration is.
    revisions: BTreeMap<u64, u64>,
    instances: Instances,
    /// The audiences whose calls are reported.
    pub reporting: Reporting,
}

/// 400 days of hours, and the last hour.
const MAX_REVISIONS: usize = 11_000;
/// The most agents that are remembered, at about a kilobyte each. Beyond them those go that were silent for longest.
const MAX_AGENTS: usize = 250_000;
/// The agents that remain after an eviction. Calls add no agent beyond them, so they cause none.
const KEPT_AGENTS: usize = MAX_AGENTS * 9 / 10;

impl Activity {
    /// Adds what a node reports, and returns what agents never did before. `now`: seconds since the Unix epoch.
    pub fn add(&mut self, report: &[Uses], now: u64) -> Vec<Noticed> {
        let mut noticed = Vec::new();
        let mut active = BTreeSet::new();
        for uses in report {
            // A clock that was ahead must not hide what comes after it.
            let uses = &Uses {
                at: uses.at.min(now),
                ..uses.clone()
            };
            if let Some((instance, address)) = uses.instance {
                let signal = self.instances.add(instance, address, uses.at);
                noticed.extend(signal.map(|signal| Noticed {
                    agent: uses.agent.clone(),
                    signal,
                    mostly: None,
                }));
                continue;
            }
            let agent = self.agents.entry(uses.agent.clone()).or_default();
            agent.add(uses, &mut |signal| {
                noticed.push(Noticed {
                    agent: uses.agent.clone(),
                    signal,
                    mostly: None,
                });
            });
            active.insert(uses.agent.clone());
        }
        let mut mostly = None;
        for id in active {
            let agent = self.agents.get(&id);
            if let Some(signal) = agent.and_then(|agent| signal::of_pace(agent, now)) {
                let mostly = mostly.get_or_insert_with(|| by_audience(report));
                noticed.push(Noticed {
                    mostly: mostly.get(&id).and_then(most),
                    agent: id,
                    signal,
                });
            }
        }
        noticed
    }

    /// Adds calls that services reported, and returns the anomalies among them. They change no
    /// figure or signal that is based on mints. `now`: seconds since the Unix epoch.
    pub fn add_calls(&mut self, report: &[Calls], now: u64) -> Vec<Noticed> {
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
            Noticed {
                agent: agent.clone(),
                signal,
                mostly: sums.get(agent).and_then(most),
            }
        });
        noticed.collect()
    }

    /// Takes over what another node, or a former process, knows better. `now`: seconds since the Unix epoch.
    pub fn merge(&mut self, id: SpiffeId, mut agent: AgentActivity, now: u64) {
        agent.forget_after(now);
        self.agents.entry(id).or_default().merge(agent);
    }

    /// Since when it is known which agents got tokens, seconds since the Unix epoch.
    #[must_use]
    pub const fn since(&self) -> u64 {
        self.since
    }

    /// Another node, or a former process, knows it since then.
    pub fn known_since(&mut self, since: u64) {
        if self.since == 0 || since < self.since {
            self.since = since;
        }
    }

    /// Notes the revision of the state at a time, seconds since the Unix epoch.
    pub fn note_revision(&mut self, at: u64, revision: u64) {
        // What a clock said that was ahead.
        self.revisions.split_off(&at);
        self.revisions.insert(at, revision);
        // Of the time before the last hour, one an hour is enough.
        while let Some(needless) = self.needless_revision(at.saturating_sub(HOUR_S)) {
            self.revisions.remove(&needless);
        }
        while self.revisions.len() > MAX_REVISIONS {
            self.revisions.pop_first();
        }
    }

    /// The last time before `end`, if there is another one less than an hour earlier.
    fn needless_revision(&self, end: u64) -> Option<u64> {
        let mut former = self.revisions.range(..end).rev();
        let ((last, _), (other, _)) = (former.next()?, former.next()?);
        (last - other < HOUR_S).then_some(*last)
    }

    /// Takes over what another node, or a former process, noted.
    pub fn add_revisions(&mut self, revisions: impl Iterator<Item = (u64, u64)>) {
        self.revisions.extend(revisions.take(MAX_REVISIONS));
    }

    /// The revisions that were noted, by their times.
    #[must_use]
    pub const fn revisions(&self) -> &BTreeMap<u64, u64> {
        &self.revisions
    }

    /// Whether something that was registered at a revision is older than a time, as far as is known.
    #[must_use]
    pub fn was_registered_by(&self, revision: u64, at: u64) -> bool {
        let before = self.revisions.range(..=at).next_back();
        before.is_some_and(|(_, known)| revision <= *known)
    }

    /// When the state had reached a revision, as far as is known, seconds since the Unix epoch.
    #[must_use]
    pub fn reached_by(&self, revision: u64) -> Option<u64> {
        let mut later = self.revisions.iter().rev();
        let reached = later.by_ref().take_while(|(_, known)| **known >= revision);
        reached.last().map(|(at, _)| *at)
    }

    /// Makes room: for instances, and if there are too many agents. `now`: seconds since the Unix epoch.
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

    /// What an agent did; `None`: nothing, as far as is known.
    #[must_use]
    pub fn agent(&self, id: &SpiffeId) -> Option<&AgentActivity> {
        self.agents.get(id)
    }

    /// What the agents after one did, in the order of their ids.
    pub fn after(
        &self,
        id: Option<&SpiffeId>,
    ) -> impl Iterator<Item = (&SpiffeId, &AgentActivity)> {
        let from = id.map_or(Bound::Unbounded, Bound::Excluded);
        self.agents.range::<SpiffeId, _>((from, Bound::Unbounded))
    }

    /// How many agents ever asked for a token.
    #[must_use]
    pub fn len(&self) -> usize {
        self.agents.len()
    }

    /// Whether none did.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.agents.is_empty()
    }

    /// Drops agents that did nothing since a time, seconds since the Unix epoch.
    pub fn forget_before(&mut self, at: u64) {
        self.agents.retain(|_, agent| agent.touched() >= at);
    }
}
