//! Tells apart identical calls that wait at the same time.
//!
//! An approval is not bound to an idempotency key, because a late retry has a new one. But two calls
//! with different keys that both wait are two calls. Each takes a numbered slot, which is part of its
//! digest, and a retry may use the approval of any free slot.

use std::collections::HashMap;

use chancery_client::api;
use chancery_credential::Claims;
use http::HeaderMap;
use parking_lot::Mutex;

use super::{description::hash, headers::IDEMPOTENCY_KEYS};

/// Further identical calls share the last slot.
const MAX_SLOTS: u8 = 16;

/// The idempotency key in each slot that is in use, and how many attempts wait with it.
#[derive(Default)]
pub(crate) struct Twins(Mutex<HashMap<SlotId, (Vec<u8>, usize)>>);

/// The hash of a call and its caller, and a slot's number.
type SlotId = (Vec<u8>, u8);

/// A slot, which is free again when all its attempts have dropped it.
pub(crate) struct Slot<'a> {
    twins: &'a Twins,
    id: SlotId,
}

impl Twins {
    /// `None` for a call without an idempotency key.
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
        let mut all = self.0.lock();
        let slots = || (0..MAX_SLOTS).map(|number| (call.clone(), number));
        let own = slots().find(|it| all.get(it).is_some_and(|(other, _)| other == key));
        let free = || slots().find(|it| !all.contains_key(it));
        let id = own.or_else(free).or_else(|| slots().next_back())?;
        all.entry(id.clone()).or_insert((key.to_vec(), 0)).1 += 1;
        Some(Slot { twins: self, id })
    }
}

impl Slot<'_> {
    /// Gives a request the digest of this slot, and lists those of the slots in which no call waits.
    pub(crate) fn apply(&self, request: &mut api::HoldCallRequest) {
        let digest = |number| match number {
            0 => request.digest.clone(),
            _ => hash([&*request.digest, &[number]]),
        };
        let all = self.twins.0.lock();
        let others = (0..MAX_SLOTS).filter(|it| !all.contains_key(&(self.id.0.clone(), *it)));
        (request.digest, request.twin_digests) = (digest(self.id.1), others.map(digest).collect());
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        let mut all = self.twins.0.lock();
        match all.get_mut(&self.id) {
            Some((_, count @ 2..)) => *count -= 1,
            _ => drop(all.remove(&self.id)),
        }
    }
}
