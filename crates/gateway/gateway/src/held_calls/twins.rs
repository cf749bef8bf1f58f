//! Distinguishes identical calls that wait for approval at the same time.
//!
//! An approval normally ignores the call's idempotency key, because a client that retries later
//! sends a new key. But two identical calls that wait at the same time with different keys are
//! separate calls, and each needs its own approval.
//!
//! Each waiting call therefore takes a numbered slot. The number is mixed into the digest by which
//! the call is matched with its approval. A later retry may use the approval of any slot that is
//! free.
//!
//! The gateway also remembers the idempotency keys of the calls that it has sent. This keeps a
//! retry of a sent call from using the approval of the other, identical call.

use std::collections::{HashMap, VecDeque};

use chancery_client::v1;
use chancery_credential::Claims;
use http::HeaderMap;
use parking_lot::Mutex;

use super::{Dispatched, description::hash, headers::IDEMPOTENCY_KEYS};

/// How many identical calls can wait in separate slots. Any further ones share the last slot.
const MAX_SLOTS: u8 = 16;
/// How many approved attempts a gateway remembers.
const MAX_ATTEMPTS: usize = 4_096;

#[derive(Default)]
pub(crate) struct Twins {
    /// Maps each occupied slot to the idempotency key of the call in it, and to the number of that
    /// call's attempts that are waiting for approval.
    slots: Mutex<HashMap<SlotId, (Vec<u8>, usize)>>,
    /// The most recent approved attempts, newest first.
    attempts: Mutex<VecDeque<Attempt>>,
}

/// An attempt to send a call for which an approval was found.
struct Attempt {
    keyed_call: Vec<u8>,
    request: u64,
    dispatched: Dispatched,
}

/// Identifies a slot. The first part is the hash of the call and its caller, which identical calls
/// share. The second is the slot's number, which tells those calls apart.
type SlotId = (Vec<u8>, u8);

/// A guard that occupies a numbered slot while one attempt of a call waits for approval. Attempts
/// with the same idempotency key share a slot, which becomes free when all of their guards are
/// dropped.
pub(crate) struct Slot<'a> {
    twins: &'a Twins,
    id: SlotId,
    /// The hash of the call, its caller and its idempotency key.
    keyed_call: Vec<u8>,
}

impl Twins {
    /// Assigns the call to the slot that already has its idempotency key, or else to a free slot.
    /// Returns `None` if the call has no idempotency key.
    pub(crate) fn enter(
        &self,
        digest: &[u8],
        headers: &HeaderMap,
        caller: &Claims,
    ) -> Option<Slot<'_>> {
        let key = IDEMPOTENCY_KEYS
            .iter()
            .find_map(|it| headers.get(*it))?
            .as_bytes();
        let parties = [&caller.sub]
            .into_iter()
            .chain(&caller.act)
            .map(|it| it.as_str());
        let names = parties.chain(caller.set.iter().map(|it| it.as_str()));
        let call = hash(names.map(str::as_bytes).chain([digest]));
        let mut all = self.slots.lock();
        let slots = || (0..MAX_SLOTS).map(|number| (call.clone(), number));
        let own = slots().find(|it| all.get(it).is_some_and(|(other, _)| other == key));
        let free = || slots().find(|it| !all.contains_key(it));
        let id = own.or_else(free).or_else(|| slots().next_back())?;
        all.entry(id.clone()).or_insert((key.to_vec(), 0)).1 += 1;
        Some(Slot {
            twins: self,
            id,
            keyed_call: hash([&*call, key]),
        })
    }
}

impl Slot<'_> {
    /// Records that this attempt will use the approval of the held call numbered `request`.
    pub(crate) fn remember(self, request: u64, dispatched: &Dispatched) {
        let mut attempts = self.twins.attempts.lock();
        attempts.truncate(MAX_ATTEMPTS - 1);
        attempts.push_front(Attempt {
            keyed_call: self.keyed_call.clone(),
            request,
            dispatched: dispatched.clone(),
        });
    }

    /// If this gateway has already sent this call with the same idempotency key, returns the number
    /// of the held call whose approval it last used. `None` if it remembers no such attempt.
    pub(crate) fn sent_on(&self) -> Option<u64> {
        let attempts = self.twins.attempts.lock();
        let is_own = |it: &&Attempt| it.keyed_call == self.keyed_call && it.dispatched.is_set();
        attempts.iter().find(is_own).map(|it| it.request)
    }

    /// Gives the call a digest that is specific to its slot, so that identical calls in different
    /// slots need separate approvals.
    ///
    /// Also lists the digests of the free slots in `request.twin_digests`. This call may be a retry
    /// of one that waited in such a slot, so it may use that slot's approval.
    pub(crate) fn apply(&self, request: &mut v1::HoldCallRequest) {
        let digest = |number| match number {
            0 => request.digest.clone(),
            _ => hash([&*request.digest, &[number]]),
        };
        let all = self.twins.slots.lock();
        let others = (0..MAX_SLOTS).filter(|it| !all.contains_key(&(self.id.0.clone(), *it)));
        (request.digest, request.twin_digests) = (digest(self.id.1), others.map(digest).collect());
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        let mut all = self.twins.slots.lock();
        match all.get_mut(&self.id) {
            Some((_, count @ 2..)) => *count -= 1,
            _ => drop(all.remove(&self.id)),
        }
    }
}
