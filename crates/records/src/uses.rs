//! Counts what agents do, for the table that all nodes share (`chancery-activity`).

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use chancery_activity::Uses;
use chancery_credential::{Audience, InstanceNumber, KeyThumbprint, SpiffeId};
use foldhash::quality::RandomState;

use super::{GrantUsed, Issued, Network, Refused};

/// The most ways of asking that are told apart at a time. A node signs for fewer agents than that in a few seconds.
const MAX_ROWS: usize = 100_000;
/// The most of them of one agent. The others are counted together.
const MAX_OF_AGENT: u32 = 64;

/// An instance that stays where it is is told of so often.
const TOLD_EVERY_S: u64 = 5;

#[derive(Debug, PartialEq, Eq, Hash)]
struct UsageKey {
    agent: SpiffeId,
    audience: Option<Audience>,
    grant: Option<GrantUsed>,
    key: Option<KeyThumbprint>,
    network: Option<Network>,
    delegator: Option<SpiffeId>,
    refusal: Option<&'static str>,
}

/// The requests since they were last taken.
#[derive(Debug, Default)]
pub(super) struct Counting {
    ways: HashMap<UsageKey, (u32, u64), RandomState>,
    /// How many ways each agent has tried.
    of_agent: HashMap<SpiffeId, u32, RandomState>,
    /// The address of each instance, and when it was last told, seconds since the Unix epoch.
    instances: HashMap<InstanceNumber, (IpAddr, u64), RandomState>,
    /// What is to be told of instances.
    seen: Vec<Uses>,
}

impl Counting {
    pub(super) fn add(&mut self, issued: Issued) {
        // A gateway requested it, with its own key and from its own address.
        if issued.audience.is_for_assertions() {
            return;
        }
        let instance = (issued.grant_sets.iter()).find_map(InstanceNumber::from_set_name);
        // Whoever acts has asked, and not whoever it acts for.
        let (agent, delegator) = match issued.actors.into_iter().next() {
            Some(actor) => (actor, Some(issued.subject)),
            None => (issued.subject, None),
        };
        let way = UsageKey {
            agent,
            audience: Some(issued.audience),
            grant: issued.grant,
            // The keys of instances come and go.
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
        // A program beside this node calls others from another address.
        if [
            IpAddr::from(Ipv4Addr::LOCALHOST),
            Ipv6Addr::LOCALHOST.into(),
        ]
        .contains(&address)
        {
            return;
        }
        let known = self.instances.get(&instance);
        if known.is_some_and(|(known, told)| *known == address && at < told + TOLD_EVERY_S)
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
            key: None,
            network: refused.network,
            delegator: None,
            refusal: Some(refused.refusal),
        };
        self.count(way, refused.at);
    }

    fn count(&mut self, mut way: UsageKey, at: u64) {
        if !self.ways.contains_key(&way) {
            // An agent may invent as many names as it likes.
            let ways = self.of_agent.entry(way.agent.clone()).or_default();
            *ways = ways.saturating_add(1);
            if *ways > MAX_OF_AGENT {
                (way.audience, way.grant, way.network, way.delegator) = (None, None, None, None);
            }
            if self.ways.len() >= MAX_ROWS && !self.ways.contains_key(&way) {
                return;
            }
        }
        let (requests, last) = self.ways.entry(way).or_default();
        *requests = requests.saturating_add(1);
        *last = at.max(*last);
    }

    pub(super) fn take(&mut self) -> Vec<Uses> {
        let uses = |(way, (requests, at)): (UsageKey, (u32, u64))| Uses {
            agent: way.agent,
            audience: way.audience.map(|audience| audience.as_str().into()),
            grant: way.grant.map(|grant| grant.to_string().into()),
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
        let mut counting = Counting::default();
        counting.add(Issued {
            audience: "urn:chancery:gateway:aws".parse().unwrap(),
            ..issued(1, 0)
        });
        assert!(counting.take().is_empty());
        counting.add(issued(1, 0));
        assert_eq!(counting.take().len(), 1);
    }
}
