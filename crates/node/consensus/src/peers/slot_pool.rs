//! A limited number of slots, for handshakes in progress at a listener and for connections of
//! peers.
//!
//! A new slot is never refused. When none is free, it evicts the oldest slot of the holder that has
//! the most. So clients that do not finish their handshakes keep no others out: an honest handshake
//! takes a round trip or two, and has finished long before its slot could be evicted.

use std::{
    cmp::Reverse,
    collections::{HashMap, VecDeque},
    fmt,
    hash::Hash,
    net::{IpAddr, Ipv6Addr},
    sync::Arc,
};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// The slots in use. `K` identifies their holders, for example by address or by key.
pub struct SlotPool<K> {
    taken: Mutex<SlotTable<K>>,
    most: usize,
    most_of_one: usize,
}

struct SlotTable<K> {
    /// The slots of each holder, the oldest first. No queue is empty.
    by_holder: HashMap<K, VecDeque<Entry>>,
    count: usize,
    next: u64,
}

struct Entry {
    serial: u64,
    given_up: CancellationToken,
}

/// A slot, which is freed when this is dropped.
#[must_use]
pub struct PoolSlot<K: Clone + Eq + Hash> {
    all: Arc<SlotPool<K>>,
    holder: K,
    serial: u64,
    given_up: CancellationToken,
}

impl<K: Clone + Eq + Hash> SlotPool<K> {
    /// Allows `most` slots in total and `most_of_one` for each holder, but at least one.
    #[must_use]
    pub fn within(most: usize, most_of_one: usize) -> Arc<Self> {
        Arc::new(Self {
            taken: Mutex::new(SlotTable {
                by_holder: HashMap::new(),
                count: 0,
                next: 0,
            }),
            most: most.max(1),
            most_of_one: most_of_one.max(1),
        })
    }

    /// Takes a slot for `holder`. When a limit is reached, this evicts an older slot.
    pub fn take(self: &Arc<Self>, holder: K) -> PoolSlot<K> {
        let given_up = CancellationToken::new();
        let mut taken = self.taken.lock();
        if taken.count_of(&holder) >= self.most_of_one {
            taken.evict_oldest_of(&holder);
        }
        if taken.count >= self.most {
            taken.evict_one();
        }
        let serial = taken.push(holder.clone(), given_up.clone());
        drop(taken);
        PoolSlot {
            all: self.clone(),
            holder,
            serial,
            given_up,
        }
    }

    /// Evicts all slots of the holders for which `stays` returns false.
    pub fn retain(&self, stays: impl Fn(&K) -> bool) {
        let mut taken = self.taken.lock();
        let holders = taken.by_holder.keys();
        let gone: Vec<K> = holders.filter(|holder| !stays(holder)).cloned().collect();
        for holder in gone {
            while taken.count_of(&holder) > 0 {
                taken.evict_oldest_of(&holder);
            }
        }
    }
}

/// The address that a limit applies to: an IPv4 address, or the /64 network of an IPv6 address,
/// since a client that controls one address of it controls them all.
#[must_use]
pub fn client_network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) => IpAddr::V6(Ipv6Addr::from_bits(v6.to_bits() & (u128::MAX << 64))),
        v4 => v4,
    }
}

impl<K: Clone + Eq + Hash> SlotTable<K> {
    fn count_of(&self, holder: &K) -> usize {
        self.by_holder.get(holder).map_or(0, VecDeque::len)
    }

    fn push(&mut self, holder: K, given_up: CancellationToken) -> u64 {
        let serial = self.next;
        self.next += 1;
        self.count += 1;
        let queue = self.by_holder.entry(holder).or_default();
        queue.push_back(Entry { serial, given_up });
        serial
    }

    /// Evicts the oldest slot of the holder that has the most. Visits every holder; there are no
    /// more of them than slots.
    fn evict_one(&mut self) {
        let oldest = |queue: &VecDeque<Entry>| queue.front().map(|entry| entry.serial);
        let most = self
            .by_holder
            .iter()
            .max_by_key(|(_, queue)| (queue.len(), Reverse(oldest(queue))))
            .map(|(holder, _)| holder.clone());
        if let Some(holder) = most {
            self.evict_oldest_of(&holder);
        }
    }

    fn evict_oldest_of(&mut self, holder: &K) {
        let queue = self.by_holder.get(holder);
        let Some(oldest) = queue.and_then(VecDeque::front) else {
            return;
        };
        oldest.given_up.cancel();
        let serial = oldest.serial;
        self.remove(holder, serial);
    }

    fn remove(&mut self, holder: &K, serial: u64) {
        let Some(queue) = self.by_holder.get_mut(holder) else {
            return;
        };
        // The queue is sorted by serial.
        if let Ok(position) = queue.binary_search_by_key(&serial, |entry| entry.serial) {
            queue.remove(position);
            self.count -= 1;
        }
        if queue.is_empty() {
            self.by_holder.remove(holder);
        }
    }
}

impl<K: Clone + Eq + Hash> PoolSlot<K> {
    /// Resolves when this slot is evicted from the pool. Its holder should then disconnect.
    pub fn given_up(&self) -> impl Future<Output = ()> + Send + use<K> {
        self.given_up.clone().cancelled_owned()
    }
}

impl<K: Clone + Eq + Hash> Drop for PoolSlot<K> {
    fn drop(&mut self) {
        self.all.taken.lock().remove(&self.holder, self.serial);
    }
}

impl<K: Clone + Eq + Hash> fmt::Debug for PoolSlot<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Place({})", self.serial)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take(places: &Arc<SlotPool<u8>>, holder: u8) -> PoolSlot<u8> {
        places.take(holder)
    }

    fn kept(places: &[PoolSlot<u8>]) -> Vec<bool> {
        let all = places.iter();
        all.map(|one| !one.given_up.is_cancelled()).collect()
    }

    #[test]
    fn a_full_pool_evicts_the_oldest_slot_of_the_largest_holder() {
        let all = SlotPool::within(4, 4);
        let single = take(&all, 1);
        let flood: Vec<_> = (0..3).map(|_| take(&all, 2)).collect();
        assert_eq!(kept(&flood), [true, true, true]);
        let _third = take(&all, 3);
        assert_eq!(kept(&flood), [false, true, true]);
        let _fourth = take(&all, 4);
        assert_eq!(kept(&flood), [false, false, true]);
        assert!(!single.given_up.is_cancelled(), "it has one slot");
        // Now that each holder has one slot, the oldest of all is evicted.
        let _fifth = take(&all, 5);
        assert!(single.given_up.is_cancelled());
    }

    #[test]
    fn a_holder_over_its_limit_keeps_its_newest_slots() {
        let all = SlotPool::within(100, 2);
        let flood: Vec<_> = (0..4).map(|_| take(&all, 1)).collect();
        assert_eq!(kept(&flood), [false, false, true, true]);
        assert_eq!(all.taken.lock().count, 2);
    }

    #[test]
    fn dropped_slots_leave_no_entries_behind() {
        let all = SlotPool::within(2, 2);
        let flood: Vec<_> = (1..6).map(|host| take(&all, host)).collect();
        drop(flood);
        let taken = all.taken.lock();
        assert_eq!((taken.count, taken.by_holder.len()), (0, 0));
    }

    #[test]
    fn a_holder_that_is_not_retained_has_no_slots_left() {
        let all = SlotPool::within(9, 9);
        let (one, two) = (take(&all, 1), [take(&all, 2), take(&all, 2)]);
        all.retain(|holder| *holder == 1);
        assert!(!one.given_up.is_cancelled());
        assert_eq!(kept(&two), [false, false]);
        assert_eq!(all.taken.lock().count, 1);
        drop(two);
        assert_eq!(all.taken.lock().count, 1, "they were freed before");
    }
}
