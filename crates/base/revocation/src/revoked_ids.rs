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
//! large as the slots, however many ids are revoked. An id stays in the slot where readers find it:
//! to drop ids, the set is replaced.

use std::hash::BuildHasher;

use chancery_credential::{Revision, SigningKeyNumber, TokenId};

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
    /// The least and the greatest [`Offset`] of the ids.
    earliest: Published,
    latest: Published,
}

/// How many revisions after its signing key's registration an id was revoked, at most.
#[derive(Copy, Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Offset(u64);

impl Offset {
    /// The largest offset that fits into a slot. It also stands for all larger ones.
    const MAX: u64 = (1 << 31) - 1;

    pub(crate) fn between(opened_at: Revision, revision: Revision) -> Self {
        Self(revision.0.saturating_sub(opened_at.0).min(Self::MAX))
    }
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
            earliest: Published::new(Offset::MAX),
            latest: Published::new(0),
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
    pub(crate) fn add(&self, id: &TokenId, offset: Offset) -> Result<(), Full> {
        self.put(Random::from_id(id), offset)
    }

    fn put(&self, random: Random, offset: Offset) -> Result<(), Full> {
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
                    slot.fill(random, offset);
                    self.earliest.raise(offset.0, |held, new| new < held);
                    self.latest.raise(offset.0, |held, new| new > held);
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
        self.copied(slots + slots / 16 + GROWTH, |_| true)
    }

    /// A set without the ids that were revoked by `gc_horizon`. `None` while that would drop
    /// little, so that a steady stream of revocations does not cause a copy each time the horizon
    /// rises.
    pub(crate) fn without_ids_through(&self, gc_horizon: Offset) -> Option<Self> {
        let halfway = self.earliest.observe().midpoint(self.latest.observe());
        if self.count.observe() == 0 || gc_horizon.0 < halfway {
            return None;
        }
        let is_kept = |offset: Offset| offset > gc_horizon || offset.0 == Offset::MAX;
        let occupied = self.slots.iter().filter(|slot| slot.read().is_some());
        let kept = occupied.filter(|slot| is_kept(slot.offset())).count();
        Some(self.copied(kept + kept / 4 + GROWTH, is_kept))
    }

    fn copied(&self, slots: usize, is_kept: impl Fn(Offset) -> bool) -> Self {
        let copy = Self::with_slots(slots, self.hasher.clone());
        // The slots are in the order of the hashes, so both sets are walked from start to end once.
        for slot in &self.slots {
            if let Some(random) = slot.read().filter(|_| is_kept(slot.offset())) {
                // This cannot fail, because the copy has room for all that are kept.
                let _ = copy.put(random, slot.offset());
            }
        }
        copy
    }

    /// Passes every id to `inspect`, in no order. `signing_key` is the signing key of this set.
    pub(crate) fn visit(&self, signing_key: SigningKeyNumber, mut inspect: impl FnMut(TokenId)) {
        for random in self.slots.iter().filter_map(Slot::read) {
            inspect(random.with_signing_key(signing_key));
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

    fn with_signing_key(self, signing_key: SigningKeyNumber) -> TokenId {
        let high = u64::from(signing_key.0) << 32 | u64::from(self.head);
        let id = u128::from(high) << 64 | u128::from(self.tail);
        TokenId::from_bytes(id.to_be_bytes())
    }
}

/// Memory for one id.
struct Slot {
    /// 0 while the slot is empty; otherwise the id's head, [`OCCUPIED`] and above it the
    /// [`Offset`]. Published last and observed first.
    head: Published,
    tail: Published,
}

const OCCUPIED: u64 = 1 << 32;
const OFFSET_SHIFT: u32 = 33;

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
            head: u32::try_from(head & (OCCUPIED - 1)).unwrap_or_default(),
            tail: self.tail.observe(),
        })
    }

    fn offset(&self) -> Offset {
        Offset(self.head.observe() >> OFFSET_SHIFT)
    }

    fn fill(&self, random: Random, offset: Offset) {
        self.tail.publish(random.tail);
        self.head
            .publish(offset.0 << OFFSET_SHIFT | OCCUPIED | u64::from(random.head));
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
        TokenId::new(SigningKeyNumber(7), random)
    }

    fn add(ids: RevokedIds, id: &TokenId) -> RevokedIds {
        let offset = Offset(ids.count.observe());
        match ids.add(id, offset) {
            Ok(()) => ids,
            Err(Full) => {
                let grown = ids.grown();
                grown.add(id, offset).unwrap();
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
        ids.visit(SigningKeyNumber(7), |id| seen.push(id));
        seen.sort_unstable();
        let mut added: Vec<_> = (0..20_000).map(|number| id(2 * number)).collect();
        added.sort_unstable();
        assert_eq!(seen, added);
    }

    #[test]
    fn ids_up_to_the_floor_are_dropped_once_they_are_half_of_the_set() {
        let ids = (0..1_000).fold(RevokedIds::none(), |ids, number| add(ids, &id(number)));
        assert!(ids.without_ids_through(Offset(400)).is_none());
        let rest = ids.without_ids_through(Offset(600)).unwrap();
        assert!((0..1_000).all(|number| rest.contains(&id(number)) == (number > 600)));
        assert!(rest.slots.len() < ids.slots.len() * 2 / 3);
    }

    #[test]
    fn adding_a_duplicate_id_uses_no_extra_slot() {
        let ids = add(RevokedIds::none(), &id(0));
        for _ in 0..1000 {
            ids.add(&id(0), Offset(0)).unwrap();
        }
        assert_eq!(ids.count.observe(), 1);
    }

    #[test]
    fn an_all_zero_id_is_not_mistaken_for_an_empty_slot() {
        let zeroes = TokenId::new(SigningKeyNumber(7), [0; 12]);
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
