//! The ids revoked under one signing key, in about 20 bytes each.
//!
//! ```text
//! filter  a word of bits for every eight slots: of the ids that are not revoked, one in
//!         forty passes it
//! slots   16 bytes each, at most seven in eight occupied: an id is in the slot that its hash
//!         names, or in the next empty one
//! ```
//!
//! So to check a token that is not revoked costs one read of the filter, which is a sixteenth as
//! large as the slots, however many ids are revoked. Ids are only ever added: an id stays in the
//! slot where readers find it.

use std::hash::BuildHasher;

use chancery_credential::{IssuerNumber, TokenId};

use crate::filter::{Filter, hash_to_index};
use crate::memory::{Hashing, Published};

/// Each resize adds this many slots, plus a sixteenth of the current number.
const GROWTH: usize = if cfg!(loom) { 2 } else { 64 };
/// The number of slots per Bloom filter word. A word then has up to 7 ids on average, 3 bits each.
const SLOTS_PER_WORD: usize = 8;

/// An insert-only hash set of revoked token ids, with concurrent readers. Only the view's single
/// writer may modify it.
pub(crate) struct RevokedIds {
    /// Keyed at random in this process, so that nobody outside can choose ids that share a slot.
    hasher: Hashing,
    filter: Filter,
    slots: Box<[Slot]>,
    count: Published,
}

/// The set has no slot left for an id: it has to be [grown](RevokedIds::grown) first.
#[derive(Debug)]
pub(crate) struct Full;

impl RevokedIds {
    /// An empty set, which takes no memory.
    pub(crate) fn none() -> Self {
        Self::with_slots(0, Hashing::default())
    }

    fn with_slots(slots: usize, hasher: Hashing) -> Self {
        Self {
            hasher,
            filter: Filter::with_words(slots.div_ceil(SLOTS_PER_WORD)),
            slots: (0..slots).map(|_| Slot::empty()).collect(),
            count: Published::new(0),
        }
    }

    /// Whether an id of this signing key is revoked.
    pub(crate) fn contains(&self, id: &TokenId) -> bool {
        let random = Random::from_id(id);
        let hash = self.hasher.hash_one(random);
        self.filter.passes(hash)
            && (self.slots_from(hash))
                .map_while(Slot::read)
                .any(|stored| stored == random)
    }

    /// Brings what [`contains`](Self::contains) reads first for these ids into the processor's
    /// cache. The loop is short and has no branch on what it reads, so its reads overlap.
    pub(crate) fn prefetch<'a>(&self, ids: impl Iterator<Item = &'a TokenId>) {
        let hashes = ids.map(|id| self.hasher.hash_one(Random::from_id(id)));
        self.filter.prefetch(hashes);
    }

    /// Adds an id of this signing key, if it is not there.
    ///
    /// # Errors
    /// [`Full`]: nothing was changed.
    pub(crate) fn add(&self, id: &TokenId) -> Result<(), Full> {
        self.put(Random::from_id(id))
    }

    fn put(&self, random: Random) -> Result<(), Full> {
        let hash = self.hasher.hash_one(random);
        for slot in self.slots_from(hash) {
            match slot.read() {
                Some(stored) if stored == random => return Ok(()),
                Some(_) => {}
                None => {
                    let count = self.count.observe().saturating_add(1);
                    if count > self.capacity() {
                        return Err(Full);
                    }
                    slot.fill(random);
                    self.count.publish(count);
                    self.filter.add(hash);
                    return Ok(());
                }
            }
        }
        Err(Full)
    }

    /// A larger set with the same ids.
    pub(crate) fn grown(&self) -> Self {
        let slots = self.slots.len();
        let grown = Self::with_slots(slots + slots / 16 + GROWTH, self.hasher.clone());
        // The slots are in the order of the hashes, so both sets are walked from start to end once.
        for random in self.slots.iter().filter_map(Slot::read) {
            // This cannot fail, because the new set is larger.
            let _ = grown.put(random);
        }
        grown
    }

    /// Passes every id to `inspect`, in no order. `issuer` is the signing key of this set.
    pub(crate) fn visit(&self, issuer: IssuerNumber, mut inspect: impl FnMut(TokenId)) {
        for random in self.slots.iter().filter_map(Slot::read) {
            inspect(random.with_issuer(issuer));
        }
    }

    /// The most ids that it may have. At least one slot stays empty, because a search ends there.
    fn capacity(&self) -> u64 {
        let slots = self.slots.len();
        (slots - slots.div_ceil(8)) as u64
    }

    /// Every slot, beginning with the one that the hash names.
    fn slots_from(&self, hash: u64) -> impl Iterator<Item = &Slot> {
        let first = hash_to_index(hash, self.slots.len());
        let (before, from) = self.slots.split_at(first);
        from.iter().chain(before)
    }
}

/// The random 96 bits of an id, which tell one signing key's ids apart.
#[derive(Copy, Clone, PartialEq, Eq, Hash)]
struct Random {
    head: u32,
    tail: u64,
}

impl Random {
    fn from_id(id: &TokenId) -> Self {
        let [_, _, _, _, a, b, c, d, tail @ ..] = *id.as_bytes();
        Self {
            head: u32::from_be_bytes([a, b, c, d]),
            tail: u64::from_be_bytes(tail),
        }
    }

    fn with_issuer(self, issuer: IssuerNumber) -> TokenId {
        let high = u64::from(issuer.0) << 32 | u64::from(self.head);
        let id = u128::from(high) << 64 | u128::from(self.tail);
        TokenId::from_bytes(id.to_be_bytes())
    }
}

/// Memory for one id.
struct Slot {
    /// 0 while the slot is empty; otherwise the id's head with [`OCCUPIED`]. Published last and
    /// observed first.
    head: Published,
    tail: Published,
}

const OCCUPIED: u64 = 1 << 32;

impl Slot {
    fn empty() -> Self {
        Self {
            head: Published::new(0),
            tail: Published::new(0),
        }
    }

    fn read(&self) -> Option<Random> {
        let head = self.head.observe();
        (head & OCCUPIED != 0).then(|| Random {
            head: u32::try_from(head & !OCCUPIED).unwrap_or_default(),
            tail: self.tail.observe(),
        })
    }

    fn fill(&self, random: Random) {
        self.tail.publish(random.tail);
        self.head.publish(OCCUPIED | u64::from(random.head));
    }
}

#[cfg(all(test, not(loom)))]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn id(number: u64) -> TokenId {
        let mut random = [0; 12];
        for (target, byte) in random.iter_mut().zip(number.to_le_bytes()) {
            *target = byte;
        }
        TokenId::new(IssuerNumber(7), random)
    }

    fn add(ids: RevokedIds, id: &TokenId) -> RevokedIds {
        match ids.add(id) {
            Ok(()) => ids,
            Err(Full) => {
                let grown = ids.grown();
                grown.add(id).unwrap();
                grown
            }
        }
    }

    #[test]
    fn the_set_contains_exactly_the_added_ids_after_many_resizes() {
        let ids = (0..20_000).fold(RevokedIds::none(), |ids, number| add(ids, &id(2 * number)));
        for number in 0..20_000 {
            assert!(ids.contains(&id(2 * number)), "{number} is missing");
            assert!(
                !ids.contains(&id(2 * number + 1)),
                "{number} was never added"
            );
        }
        let mut seen = Vec::new();
        ids.visit(IssuerNumber(7), |id| seen.push(id));
        seen.sort_unstable();
        let mut added: Vec<_> = (0..20_000).map(|number| id(2 * number)).collect();
        added.sort_unstable();
        assert_eq!(seen, added);
    }

    #[test]
    fn adding_a_duplicate_id_uses_no_extra_slot() {
        let ids = add(RevokedIds::none(), &id(0));
        for _ in 0..1000 {
            ids.add(&id(0)).unwrap();
        }
        assert_eq!(ids.count.observe(), 1);
    }

    #[test]
    fn an_all_zero_id_is_not_mistaken_for_an_empty_slot() {
        let zeroes = TokenId::new(IssuerNumber(7), [0; 12]);
        assert!(!RevokedIds::none().contains(&zeroes));
        assert!(!add(RevokedIds::none(), &id(1)).contains(&zeroes));
        assert!(add(RevokedIds::none(), &zeroes).contains(&zeroes));
    }

    #[test]
    fn the_bloom_filter_has_few_false_positives() {
        let mut ids = RevokedIds::none();
        for number in 0..50_000 {
            ids = add(ids, &id(number));
        }
        let passed = (50_000..150_000)
            .filter(|number| {
                ids.filter
                    .passes(ids.hasher.hash_one(Random::from_id(&id(*number))))
            })
            .count();
        assert!(passed < 4_000, "{passed} of 100000");
    }
}
