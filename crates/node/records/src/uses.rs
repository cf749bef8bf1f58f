//! Counts what agents do, for the table that all nodes share (`chancery-activity`).

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use chancery_activity::Uses;
use chancery_credential::{Audience, InstanceNumber, KeyThumbprint, SpiffeId};
use foldhash::quality::RandomState;

use super::{GrantUsed, Issued, Network, Refused};

/// The maximum number of distinct usage keys between two collections. A node mints for fewer agents
/// than this in a few seconds.
const MAX_ROWS: usize = 100_000;
/// Beyond this many usage keys, an agent's requests are counted without audience and other details.
const MAX_PER_AGENT: u32 = 64;

/// How often an instance is reported while its address stays the same.
const REPORT_EVERY_S: u64 = 5;

#[derive(Debug, PartialEq, Eq, Hash)]
struct UsageKey {
    agent: SpiffeId,
    audience: Option<Audience>,
    grant: Option<GrantUsed>,
    is_prefetch: bool,
    key: Option<KeyThumbprint>,
    network: Option<Network>,
    delegator: Option<SpiffeId>,
    refusal: Option<&'static str>,
}

/// Request counts since the last collection.
#[derive(Debug, Default)]
pub(super) struct UsageCounter {
    ways: HashMap<UsageKey, (u32, u64), RandomState>,
    /// The number of distinct usage keys of each agent.
    of_agent: HashMap<SpiffeId, u32, RandomState>,
    /// Each instance's address, and when it was last reported, in seconds since the Unix epoch.
    instances: HashMap<InstanceNumber, (IpAddr, u64), RandomState>,
    /// Instance sightings that are not reported yet.
    seen: Vec<Uses>,
}

impl UsageCounter {
    pub(super) fn add(&mut self, issued: Issued) {
        // Skip assertions: a gateway requests them, with its own key and from its own address.
        if issued.audience.is_for_assertions() {
            return;
        }
        let instance = (issued.grant_sets.iter()).find_map(InstanceNumber::from_set_name);
        // Attribute a delegated token to the actor that requested it, not to its subject.
        let (agent, delegator) = match issued.actors.into_iter().next() {
            Some(actor) => (actor, Some(issued.subject)),
            None => (issued.subject, None),
        };
        let way = UsageKey {
            agent,
            audience: Some(issued.audience),
            grant: issued.grant,
            is_prefetch: issued.is_prefetch,
            // Instance keys change all the time, so they are not tracked.
            key: instance.is_none().then_some(issued.key),
            network: issued.address.map(Network::of),
            delegator,
            refusal: None,
        };
        if let Some((instance, address)) = instance.zip(issued.address) {
            self.see(&way.agent, instance, address, issued.issued_at);
        }
        self.count(way, issued.issued_at);
    }

    fn see(&mut self, agent: &SpiffeId, instance: InstanceNumber, address: IpAddr, at: u64) {
        // Ignore loopback: a program on this machine reaches other nodes from a different address.
        if [
            IpAddr::from(Ipv4Addr::LOCALHOST),
            Ipv6Addr::LOCALHOST.into(),
        ]
        .contains(&address)
        {
            return;
        }
        let known = self.instances.get(&instance);
        if known.is_some_and(|(known, told)| *known == address && at < told + REPORT_EVERY_S)
            || self.seen.len() >= MAX_ROWS
        {
            return;
        }
        self.instances.insert(instance, (address, at));
        self.seen
            .push(Uses::by_instance(agent.clone(), instance, address, at));
    }

    pub(super) fn add_refused(&mut self, refused: &Refused) {
        let way = UsageKey {
            agent: refused.agent.clone(),
            audience: refused.audience.clone(),
            grant: None,
            is_prefetch: false,
            key: None,
            network: refused.network,
            delegator: None,
            refusal: Some(refused.refusal),
        };
        self.count(way, refused.at);
    }

    fn count(&mut self, mut way: UsageKey, at: u64) {
        let add_one = |(requests, last): &mut (u32, u64)| {
            *requests = requests.saturating_add(1);
            *last = at.max(*last);
        };
        if let Some(known) = self.ways.get_mut(&way) {
            return add_one(known);
        }
        // Limit the keys per agent, because an agent can make up any number of audiences.
        let ways = self.of_agent.entry(way.agent.clone()).or_default();
        *ways = ways.saturating_add(1);
        if *ways > MAX_PER_AGENT {
            (way.audience, way.grant, way.network, way.delegator) = (None, None, None, None);
        }
        if self.ways.len() < MAX_ROWS || self.ways.contains_key(&way) {
            add_one(self.ways.entry(way).or_default());
        }
    }

    pub(super) fn take(&mut self) -> Vec<Uses> {
        let uses = |(way, (requests, at)): (UsageKey, (u32, u64))| Uses {
            agent: way.agent,
            audience: way.audience.map(|audience| audience.as_str().into()),
            grant: way.grant.map(|grant| grant.to_string().into()),
            is_prefetch: way.is_prefetch,
            key: way.key.map(|key| key.to_string().into()),
            network: way.network.map(|network| network.to_string().into()),
            delegator: way.delegator.map(|delegator| delegator.as_str().into()),
            refusal: way.refusal.map(Into::into),
            requests,
            at,
            instance: None,
        };
        self.of_agent.clear();
        if self.instances.len() > MAX_ROWS {
            self.instances.clear();
        }
        let mut all: Vec<Uses> = self.ways.drain().map(uses).collect();
        all.append(&mut self.seen);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::issued;

    #[test]
    fn a_gateways_assertion_is_not_the_agents_activity() {
        let mut counting = UsageCounter::default();
        counting.add(Issued {
            audience: "urn:chancery:gateway:aws".parse().unwrap(),
            ..issued(1, 0)
        });
        assert!(counting.take().is_empty());
        counting.add(issued(1, 0));
        assert_eq!(counting.take().len(), 1);
    }
}
