//! The activity of one agent, summed over its instances.

use std::collections::BTreeSet;

use arcstr::ArcStr;
use chancery_reasons as reasons;

use crate::{
    Kind, Pace, Signal, Use, UsedResource, Uses,
    signal::{self, QUIET_S},
};

/// Maximum number of resources of one kind tracked per agent. The least recently used is evicted.
const MAX_RESOURCES: usize = 32;
/// Maximum number of grants tracked per agent. It exceeds what an agent can hold, because an
/// evicted grant would look unused.
const MAX_GRANTS: usize = 1_024;
/// The window in which refused requests are counted to detect probing.
const PROBING_S: u64 = 600;

/// What an agent did. Times are in seconds since the Unix epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AgentActivity {
    /// When the agent first requested a token, as far as is known; 0 means never.
    pub first: u64,
    /// When the agent last minted a token; 0 means never.
    pub last: u64,
    /// How many tokens the agent minted.
    pub minted: u64,
    /// How many of the agent's token requests were refused.
    pub refused: u64,
    /// The resources that the agent used, sorted.
    pub uses: Vec<Use>,
    /// The agent's mint rate and its peaks.
    pub pace: Pace,
    /// The agent's calls to services, tracked like its mints. In it, `minted` counts accepted
    /// calls.
    pub calls: Option<Box<AgentActivity>>,
    /// The accepted calls that other agents made with tokens delegated by this agent.
    pub delegated_calls: Option<Box<AgentActivity>>,
    /// The requests refused as not allowed in the current ten-minute window.
    pub(crate) probing: Probing,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Probing {
    since: u64,
    pub refused: u64,
    audiences: BTreeSet<ArcStr>,
}

impl Probing {
    pub(crate) fn add(&mut self, at: u64, refused: u64) {
        if at.saturating_sub(self.since) >= PROBING_S {
            *self = Self {
                since: at,
                ..Self::default()
            };
        }
        self.refused = self.refused.saturating_add(refused);
    }
}

impl AgentActivity {
    /// Records the agent's requests, and calls `notice` for each anomaly.
    pub(crate) fn add(&mut self, uses: &Uses, notice: &mut dyn FnMut(Signal)) {
        let requests = u64::from(uses.requests);
        if self.first == 0 {
            self.first = uses.at;
        }
        if uses.refusal.as_deref() == Some(reasons::UNKNOWN_KEY) {
            let network = uses.network.clone().unwrap_or_default();
            notice(Signal::RemovedKey { network });
            return;
        }
        if uses.refusal.is_some() {
            self.refused = self.refused.saturating_add(requests);
            // Refusals caused by a throttle or a suspension do not indicate probing.
            let is_probing = |refusal: &ArcStr| signal::NOT_ALLOWED.contains(&refusal.as_str());
            if uses.refusal.as_ref().is_some_and(is_probing) {
                self.add_refused(uses, requests, notice);
            }
            return;
        }
        let silent = uses.at.saturating_sub(self.last);
        if self.last != 0 && silent >= signal::DORMANT_S {
            notice(Signal::ActiveAfterDormancy {
                silent_days: silent / crate::DAY_S,
            });
        }
        self.count(uses.at, requests);
        for thing in uses.things() {
            self.add_use(thing, uses.at, requests, notice);
        }
    }

    pub(crate) fn count(&mut self, at: u64, count: u64) {
        self.last = self.last.max(at);
        self.minted = self.minted.saturating_add(count);
        self.pace.add(at, count);
    }

    fn add_refused(&mut self, uses: &Uses, requests: u64, notice: &mut dyn FnMut(Signal)) {
        let probing = &mut self.probing;
        probing.add(uses.at, requests);
        if probing.audiences.len() < signal::MANY_AUDIENCES {
            probing.audiences.extend(uses.audience.clone());
        }
        if probing.refused >= signal::MANY_REFUSED
            && probing.audiences.len() >= signal::MANY_AUDIENCES
        {
            notice(Signal::Probing {
                refused: probing.refused,
            });
        }
    }

    pub(crate) fn add_use(
        &mut self,
        thing: UsedResource,
        at: u64,
        minted: u64,
        notice: &mut dyn FnMut(Signal),
    ) {
        if let Ok(place) = self.uses.binary_search_by(|known| known.thing.cmp(&thing)) {
            if let Some(known) = self.uses.get_mut(place) {
                known.last = known.last.max(at);
                known.minted = known.minted.saturating_add(minted);
            }
            return;
        }
        // The agent decides what is a prefetch, so detection treats it like any other mint.
        let as_detected = |kind: Kind| match kind {
            Kind::Prefetched => Kind::Grant,
            other => other,
        };
        let kind = as_detected(thing.kind);
        let used_since = self
            .of(kind)
            .find(|known| known.thing.name == thing.name)
            .map(|known| known.first);
        let alike = self
            .uses
            .iter()
            .filter(|known| as_detected(known.thing.kind) == kind);
        let newest = alike.map(|known| known.first).max();
        let is_settled = at.saturating_sub(self.first) >= QUIET_S
            && newest.is_some_and(|newest| at.saturating_sub(newest) >= QUIET_S);
        let count = self.of(kind).count();
        // A new network is not suspicious for an agent that already runs in many.
        let is_suspicious = match kind {
            Kind::Audience | Kind::Grant | Kind::Prefetched | Kind::Delegator => is_settled,
            Kind::Network => is_settled && count <= signal::FEW_NETWORKS,
            Kind::Key => false,
        };
        if is_suspicious && used_since.is_none() {
            notice(Signal::New(UsedResource {
                kind,
                name: thing.name.clone(),
            }));
        }
        self.insert(Use {
            thing,
            first: used_since.unwrap_or(at),
            last: at,
            minted,
        });
    }

    /// The agent's use of each resource of one kind.
    pub fn of(&self, kind: Kind) -> impl Iterator<Item = &Use> {
        self.uses
            .iter()
            .filter(move |known| known.thing.kind == kind)
    }

    fn insert(&mut self, new: Use) {
        let kind = new.thing.kind;
        if let Err(place) = (self.uses).binary_search_by(|known| known.thing.cmp(&new.thing)) {
            self.uses.insert(place, new);
        }
        let most = match kind {
            Kind::Grant | Kind::Prefetched => MAX_GRANTS,
            _ => MAX_RESOURCES,
        };
        if self.of(kind).count() > most {
            let oldest = self.of(kind).min_by_key(|known| known.last);
            let oldest = oldest.map(|known| known.thing.clone());
            self.uses
                .retain(|known| Some(&known.thing) != oldest.as_ref());
        }
    }

    /// The last use of the least recently used audience, which bounds the last use of any evicted
    /// audience. `None` if the list is not full, so none was evicted.
    pub(crate) fn evicted_audiences_until(&self) -> Option<u64> {
        let oldest = self.of(Kind::Audience).map(|known| known.last).min();
        oldest.filter(|_| self.of(Kind::Audience).count() >= MAX_RESOURCES)
    }

    /// When the agent was last active or, if it never was, first requested a token.
    pub(crate) fn touched(&self) -> u64 {
        self.last_active().max(self.first)
    }

    /// Clamps timestamps to `now` and resets later rate windows, which came from a fast clock.
    pub(crate) fn forget_after(&mut self, now: u64) {
        (self.first, self.last) = (self.first.min(now), self.last.min(now));
        for used in &mut self.uses {
            (used.first, used.last) = (used.first.min(now), used.last.min(now));
        }
        self.pace.forget_after(now);
        for calls in self.calls.iter_mut().chain(&mut self.delegated_calls) {
            calls.forget_after(now);
        }
    }

    /// Merges another node's figures. Both counted the same requests, so the larger number is kept.
    pub(crate) fn merge(&mut self, other: Self) {
        if self.first == 0 || (other.first != 0 && other.first < self.first) {
            self.first = other.first;
        }
        self.last = self.last.max(other.last);
        self.minted = self.minted.max(other.minted);
        self.refused = self.refused.max(other.refused);
        self.pace.merge(&other.pace);
        for (own, theirs) in [
            (&mut self.calls, other.calls),
            (&mut self.delegated_calls, other.delegated_calls),
        ] {
            if let Some(theirs) = theirs {
                own.get_or_insert_default().merge(*theirs);
            }
        }
        for theirs in other.uses {
            let place = (self.uses).binary_search_by(|known| known.thing.cmp(&theirs.thing));
            match place.ok().and_then(|place| self.uses.get_mut(place)) {
                Some(own) => {
                    own.first = own.first.min(theirs.first);
                    own.last = own.last.max(theirs.last);
                    own.minted = own.minted.max(theirs.minted);
                }
                None => self.insert(theirs),
            }
        }
    }
}
