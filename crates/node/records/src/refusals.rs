//! Aggregates refused requests, so that a caller that is refused repeatedly produces a few rows a
//! minute instead of one record for each request.

use std::collections::HashMap;

use chancery_credential::{Audience, SpiffeId};
use foldhash::quality::RandomState;

use super::{
    Network,
    format::{NameKind, NameTable, RefusalRow},
};

/// The maximum number of refusal rows between two writes. Refusals that need more are not counted.
const MAX_ROWS: usize = 4_096;
/// After this many rows for one agent between two writes, its further refusals are counted without
/// their audience and network, since an agent can invent audiences.
const MAX_AUDIENCES: u32 = 16;

/// A request that was refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refused {
    /// The agent that asked.
    pub agent: SpiffeId,
    /// The requested audience.
    pub audience: Option<Audience>,
    /// The network that the request came from.
    pub network: Option<Network>,
    /// The stable reason code, in `UPPER_SNAKE` case.
    pub refusal: &'static str,
    /// When the request was refused, in seconds since the Unix epoch.
    pub at: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Key {
    agent: SpiffeId,
    audience: Option<Audience>,
    network: Option<Network>,
    refusal: &'static str,
}

#[derive(Debug, Clone, Copy)]
struct Sum {
    from: u64,
    to: u64,
    requests: u32,
}

/// The counts of refused requests since the last write.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    counts: HashMap<Key, Sum, RandomState>,
    audiences: HashMap<SpiffeId, u32, RandomState>,
}

impl Refusals {
    pub(super) fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }

    pub(super) fn add(&mut self, refused: Refused) {
        let Refused {
            agent,
            audience,
            network,
            refusal,
            at,
        } = refused;
        let mut key = Key {
            agent,
            audience,
            network,
            refusal,
        };
        if !self.counts.contains_key(&key) {
            let audiences = self.audiences.entry(key.agent.clone()).or_default();
            *audiences = audiences.saturating_add(1);
            if *audiences > MAX_AUDIENCES {
                (key.audience, key.network) = (None, None);
            }
            if self.counts.len() >= MAX_ROWS && !self.counts.contains_key(&key) {
                return;
            }
        }
        let first = Sum {
            from: at,
            to: at,
            requests: 0,
        };
        let sum = self.counts.entry(key).or_insert(first);
        (sum.from, sum.to) = (sum.from.min(at), sum.to.max(at));
        sum.requests = sum.requests.saturating_add(1);
    }

    /// Takes the counts as rows, sorted by agent.
    pub(super) fn take(&mut self, names: &mut NameTable) -> Vec<RefusalRow> {
        self.audiences.clear();
        let mut counts: Vec<_> = self.counts.drain().collect();
        counts.sort_unstable_by(|(one, a), (other, b)| {
            (&one.agent, a.from, one.refusal).cmp(&(&other.agent, b.from, other.refusal))
        });
        let row = |(key, sum): (Key, Sum)| RefusalRow {
            from: sum.from,
            to: sum.to,
            agent: names.number(NameKind::Agent, key.agent.as_str().as_bytes()),
            audience: match &key.audience {
                Some(audience) => names.number(NameKind::Audience, audience.as_str().as_bytes()),
                None => 0,
            },
            refusal: names.number(NameKind::Refusal, key.refusal.as_bytes()),
            network: key.network.map_or(0, |network| names.network(network)),
            requests: sum.requests,
        };
        counts.into_iter().map(row).collect()
    }
}
