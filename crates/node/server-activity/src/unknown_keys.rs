//! Calls with unregistered keys. Some of these keys once belonged to an agent, and should no longer
//! be in use.

use std::{collections::BTreeMap, net::IpAddr};

use chancery_activity::{Activity, Kind, UsedResource, Uses};
use chancery_credential::{KeyThumbprint, SpiffeId};
use chancery_records::Network;

use crate::AgentsActivity;

/// The maximum number of keys queued for lookup. A dropped key is queued again on its next call.
const MAX_WAITING: usize = 256;
/// The number of looked-up keys above which the record of past lookups is cleared.
const MAX_LOOKED_UP: usize = 10_000;
/// A key is looked up again after this long.
const AGAIN_S: u64 = 600;
/// The number of agents that are searched each time the activity table is locked.
const PAGE: usize = 1_000;

/// Unregistered keys, each with its caller's address.
pub(crate) type Callers = BTreeMap<KeyThumbprint, IpAddr>;

#[derive(Default)]
pub(crate) struct UnknownKeys {
    waiting: Callers,
    /// When each unregistered key was last looked up in the activity table, in Unix seconds.
    looked_up: BTreeMap<KeyThumbprint, u64>,
}

impl UnknownKeys {
    pub(crate) fn add(&mut self, key: KeyThumbprint, address: IpAddr) {
        if self.waiting.len() < MAX_WAITING {
            self.waiting.insert(key, address);
        }
    }

    /// Empties the queue, and returns the keys that were not looked up recently. `now` is in Unix
    /// seconds.
    pub(crate) fn take(&mut self, now: u64) -> Callers {
        if self.looked_up.len() > MAX_LOOKED_UP {
            self.looked_up.clear();
        }
        let mut waiting = std::mem::take(&mut self.waiting);
        waiting.retain(|key, _| {
            let last = self.looked_up.get(key);
            last.is_none_or(|last| now.saturating_sub(*last) >= AGAIN_S)
        });
        (self.looked_up).extend(waiting.keys().map(|key| (*key, now)));
        waiting
    }
}

/// Activity entries for calls with keys that agents once had. `now` is in Unix seconds.
pub(crate) fn previous_keys(known: &AgentsActivity, callers: Callers, now: u64) -> Vec<Uses> {
    let keys = BTreeMap::from_iter(callers.into_iter().map(|(key, address)| {
        let name = key.to_string().into();
        let kind = Kind::Key;
        (UsedResource { kind, name }, address)
    }));
    let mut all = Vec::new();
    let mut after = None;
    while !keys.is_empty() {
        let (found, last) = known.read(|table| search(table, after.as_ref(), &keys, now));
        all.extend(found);
        if last.is_none() {
            break;
        }
        after = last;
    }
    all
}

/// Searches one page of the activity table for agents that once used one of `keys`. Returns the
/// matches, and the page's last agent as a cursor.
fn search(
    table: &Activity,
    after: Option<&SpiffeId>,
    keys: &BTreeMap<UsedResource, IpAddr>,
    now: u64,
) -> (Vec<Uses>, Option<SpiffeId>) {
    let mut last = None;
    let mut found = Vec::new();
    for (id, agent) in table.after(after).take(PAGE) {
        last = Some(id);
        for used in agent.of(Kind::Key) {
            if let Some(address) = keys.get(&used.thing) {
                let network = Network::of(*address).to_string().into();
                found.push(Uses::by_removed_key(id.clone(), network, now));
            }
        }
    }
    (found, last.cloned())
}
