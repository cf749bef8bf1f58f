//! Counts the slots that each caller holds in one of its [quotas](super::Quotas).

use std::collections::{HashMap, hash_map::Entry};
use std::fmt;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use foldhash::quality::RandomState;
use parking_lot::Mutex;

use super::bounds::{Quota, QuotaExceeded, QuotaKey};
use crate::per_thread::Sum;

const SHARDS: usize = 16;
/// A caller is light if it holds this many times fewer slots than the average. That happens only
/// during another caller's flood.
const FAR_LESS: u64 = 64;

/// Only callers with a tally have an entry. Each tally belongs to a slot or a connection, so the
/// quotas bound the number of entries.
pub struct QuotaCounter {
    shards: [Shard; SHARDS],
    /// Seeded differently from the tables, or the keys of one shard would collide in its table.
    sharding: RandomState,
    /// The total number of slots in use by all callers.
    held: Sum,
    holders: Sum,
}

type Shard = Mutex<HashMap<QuotaKey, Holding, RandomState>>;

#[derive(Default)]
struct Holding {
    slots: Arc<AtomicU32>,
    tallies: usize,
}

impl QuotaCounter {
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            shards: Default::default(),
            sharding: RandomState::default(),
            held: Sum::default(),
            holders: Sum::default(),
        })
    }

    /// Takes a slot for `holder`, unless it has `bound` slots already.
    pub fn take(
        self: &Arc<Self>,
        holder: QuotaKey,
        bound: u32,
    ) -> Result<QuotaSlot, QuotaExceeded> {
        self.tally(holder).take(bound)
    }

    /// Takes a slot for `holder`, and one for its [group](QuotaKey::group) if it has one.
    pub(super) fn take_within(
        self: &Arc<Self>,
        share: Quota,
        holder: QuotaKey,
    ) -> Result<QuotaSlots, QuotaExceeded> {
        take_within(share, &holder, |holder| self.tally(holder.clone()))
    }

    pub(super) fn tally(self: &Arc<Self>, holder: QuotaKey) -> Arc<Tally> {
        let mut shard = self.shard(&holder).lock();
        let holding = shard.entry(holder.clone()).or_default();
        holding.tallies += 1;
        Arc::new(Tally {
            counter: self.clone(),
            holder,
            slots: holding.slots.clone(),
        })
    }

    /// Whether `holder`, with one more slot, would still be far below the average, as during
    /// another caller's flood.
    pub(super) fn has_few(&self, holder: &QuotaKey) -> bool {
        let count = self.shard(holder).lock().get(holder).map(Holding::count);
        let with_another = u64::from(count.unwrap_or(0)) + 1;
        with_another * self.holders.get() * FAR_LESS < self.held.get()
    }

    /// Returns the holders that use at least half of their limit (`bound`), each with the fraction
    /// of the limit that it uses.
    pub(super) fn busiest(&self, bound: impl Fn(&QuotaKey) -> u32) -> Vec<(QuotaKey, f64)> {
        let mut busiest = Vec::new();
        for shard in &self.shards {
            for (holder, holding) in shard.lock().iter() {
                let used = f64::from(holding.count()) / f64::from(bound(holder).max(1));
                busiest.extend((used >= 0.5).then(|| (holder.clone(), used)));
            }
        }
        busiest
    }

    #[expect(clippy::indexing_slicing, reason = "the index is a remainder")]
    fn shard(&self, holder: &QuotaKey) -> &Shard {
        let [byte, ..] = self.sharding.hash_one(holder).to_le_bytes();
        &self.shards[usize::from(byte) % SHARDS]
    }
}

impl Holding {
    fn count(&self) -> u32 {
        self.slots.load(Ordering::Relaxed)
    }
}

/// Access to one caller's count. Whoever keeps it can take and free slots without a lock.
pub(super) struct Tally {
    counter: Arc<QuotaCounter>,
    holder: QuotaKey,
    slots: Arc<AtomicU32>,
}

impl Tally {
    pub(super) fn is_for(&self, counter: &Arc<QuotaCounter>, holder: &QuotaKey) -> bool {
        Arc::ptr_eq(&self.counter, counter) && self.holder == *holder
    }

    fn take(self: Arc<Self>, bound: u32) -> Result<QuotaSlot, QuotaExceeded> {
        let one_more = |count: u32| (count < bound).then(|| count + 1);
        let Ok(before) = (self.slots).try_update(Ordering::Relaxed, Ordering::Relaxed, one_more)
        else {
            let holder = self.holder.clone();
            return Err(QuotaExceeded { holder, bound });
        };
        self.counter.held.add(1);
        self.counter.holders.add(u64::from(before == 0));
        Ok(QuotaSlot(self))
    }
}

impl Drop for Tally {
    fn drop(&mut self) {
        let mut shard = self.counter.shard(&self.holder).lock();
        if let Entry::Occupied(mut entry) = shard.entry(self.holder.clone()) {
            entry.get_mut().tallies -= 1;
            if entry.get().tallies == 0 {
                entry.remove();
            }
        }
    }
}

/// Like [`QuotaCounter::take_within`], with the tallies that `tally_of` provides.
pub(super) fn take_within(
    share: Quota,
    holder: &QuotaKey,
    tally_of: impl Fn(&QuotaKey) -> Arc<Tally>,
) -> Result<QuotaSlots, QuotaExceeded> {
    let take = |holder| tally_of(holder).take(share.of(holder));
    Ok((take(holder)?, holder.group().map(take).transpose()?))
}

/// The quota slots of one request, stream or connection. The second slot is set only for an
/// address, which also counts against the quota for all unauthenticated callers.
pub(super) type QuotaSlots = (QuotaSlot, Option<QuotaSlot>);

/// A slot that a request, stream or connection holds; dropping it frees the slot.
#[must_use]
pub struct QuotaSlot(Arc<Tally>);

impl Drop for QuotaSlot {
    fn drop(&mut self) {
        let Tally { counter, slots, .. } = &*self.0;
        let before = slots.fetch_sub(1, Ordering::Relaxed);
        counter.held.subtract(1);
        counter.holders.subtract(u64::from(before == 1));
    }
}

impl fmt::Debug for QuotaSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("QuotaSlot").field(&self.0.holder).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::caller::Identity;

    fn agent(name: &str) -> QuotaKey {
        QuotaKey::of(&Identity::Agent {
            id: format!("spiffe://example.org/{name}").parse().unwrap(),
            instance: None,
        })
    }

    #[test]
    fn each_caller_has_its_own_quota_and_dropped_slots_are_freed() {
        let counter = QuotaCounter::new();
        let first = counter.take(agent("a"), 2).unwrap();
        let second = counter.take(agent("a"), 2).unwrap();
        assert!(counter.take(agent("a"), 2).is_err());
        let other = counter.take(agent("b"), 2).unwrap();
        drop(first);
        let third = counter.take(agent("a"), 2).unwrap();
        drop((second, third, other));
        assert!(counter.shards.iter().all(|shard| shard.lock().is_empty()));
    }

    #[test]
    fn an_address_over_its_quota_takes_no_slot_of_the_shared_unauthenticated_quota() {
        let share = Quota {
            principal: 1,
            address: 1,
            unauthenticated: 2,
            shared: 2,
        };
        let counter = QuotaCounter::new();
        let take = |last: u8| counter.take_within(share, QuotaKey::at([192, 0, 2, last].into()));
        let first = take(1).unwrap();
        assert_eq!(
            take(1).unwrap_err().to_string(),
            "this node's limit of 1 has been reached for unauthenticated callers at 192.0.2.1"
        );
        let _second = take(2).unwrap();
        assert_eq!(take(3).unwrap_err().holder, QuotaKey::UnknownKeys);
        let registered = counter.take_within(share, agent("a"));
        assert!(registered.is_ok());
        drop(first);
        assert!(take(3).is_ok());
    }

    #[test]
    fn a_caller_with_one_request_counts_as_light_during_a_flood() {
        let counter = QuotaCounter::new();
        let flood: Vec<_> = (0..100).map(|_| counter.take(agent("a"), 100)).collect();
        assert!(counter.has_few(&agent("b")) && !counter.has_few(&agent("a")));
        drop(flood);
        // Among many callers with one request each, none is far below the average.
        let crowd = (0..100).map(|number| counter.take(agent(&format!("c-{number}")), 1));
        let crowd: Vec<_> = crowd.collect();
        assert!(!counter.has_few(&agent("b")) && !counter.has_few(&agent("c-1")));
        drop(crowd);
        assert_eq!(counter.held.get(), 0);
        assert_eq!(counter.holders.get(), 0);
    }

    #[test]
    fn a_zero_quota_leaves_no_table_entry() {
        let counter = QuotaCounter::new();
        assert!(counter.take(QuotaKey::UnknownKeys, 0).is_err());
        assert!(counter.shards.iter().all(|shard| shard.lock().is_empty()));
    }

    #[test]
    fn connections_with_their_own_tallies_share_one_quota_and_take_no_lock() {
        let counter = QuotaCounter::new();
        let [first, second] = [(); 2].map(|()| counter.tally(agent("a")));
        let locked: Vec<_> = counter.shards.iter().map(Mutex::lock).collect();
        let slot = first.clone().take(1).unwrap();
        assert!(second.clone().take(1).is_err());
        drop(slot);
        assert!(second.clone().take(1).is_ok());
        drop(locked);
        drop((first, second));
        assert!(counter.shards.iter().all(|shard| shard.lock().is_empty()));
    }
}
