//! The signing keys in a view, each with its revoked token ids.

use std::sync::Arc;

use chancery_credential::{
    EpochNumber, KeyId, NodeNumber, PublicSigningKeys, Revision, SigningKeyNumber, TokenId,
};

use crate::memory::{Published, Reader, Table};
use crate::revoked_ids::{Full, Offset, RevokedIds};

/// The state of a signing key. A view does not list expired signing keys.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum SigningKeyState {
    /// The process that holds its key may sign.
    Open,
    /// It no longer signs; its tokens with a `rev` up to this one still verify.
    Retired(Revision),
    /// All of the key's tokens are invalid, whatever their `rev`, since an attacker with the key
    /// could choose any `rev`.
    Revoked,
}

/// A numbered signing key, as a view knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownSigningKey {
    /// Its number, never reused.
    pub number: SigningKeyNumber,
    /// The node whose process holds the private key.
    pub node: NodeNumber,
    /// The key epoch that it belongs to.
    pub epoch: EpochNumber,
    /// The revision that registered the key. Its tokens with a lower `rev` are refused.
    pub opened_at: Revision,
    /// The public keys that its tokens are verified with.
    pub keys: PublicSigningKeys,
    /// Whether it is active, retired or revoked.
    pub state: SigningKeyState,
}

impl KnownSigningKey {
    /// Whether its tokens can verify: it is active or retired, and its keys belong in the JWKS.
    #[must_use]
    pub const fn verifies(&self) -> bool {
        !matches!(self.state, SigningKeyState::Revoked)
    }
}

/// A signing key and the ids revoked under it. A record is replaced as a whole, also to make the
/// set of ids larger: a reader that still has the previous record finds in it every id that was
/// revoked before.
#[derive(Clone)]
struct Record {
    signing_key: KnownSigningKey,
    revoked: Arc<RevokedIds>,
}

/// How many signing key numbers had been assigned when this was read. Read it before the signing
/// keys that are compared with it.
#[derive(Copy, Clone, Debug)]
pub(crate) struct AssignedSigningKeys(u64);

impl AssignedSigningKeys {
    pub(crate) fn includes(self, number: SigningKeyNumber) -> bool {
        u64::from(number.0) < self.0
    }
}

/// What a view knows about a signing key number.
#[derive(Debug)]
pub(crate) enum Found<T> {
    Known(T),
    /// The signing key has expired: its number was assigned, but the key is no longer in the view.
    Expired,
    /// The number is higher than any signing key number that this view has seen.
    Unknown,
}

/// Looks up several signing keys, and tells expired numbers from unknown ones.
pub(crate) struct SigningKeyReader<'v> {
    assigned: AssignedSigningKeys,
    by_number: Reader<'v, SigningKeyNumber, Record>,
}

impl SigningKeyReader<'_> {
    /// Passes the signing key that `id` names to `inspect`, and whether `id` is revoked under it.
    #[inline]
    pub(crate) fn find<R>(
        &self,
        id: &TokenId,
        inspect: impl FnOnce(&KnownSigningKey, bool) -> R,
    ) -> Found<R> {
        self.find_with_ids(id.issuer(), |signing_key, revoked| {
            inspect(signing_key, revoked.contains(id))
        })
    }

    /// Passes a signing key to `inspect`, with all ids that are revoked under it.
    pub(crate) fn find_with_ids<R>(
        &self,
        number: SigningKeyNumber,
        inspect: impl FnOnce(&KnownSigningKey, &RevokedIds) -> R,
    ) -> Found<R> {
        let record = |record: &Record| inspect(&record.signing_key, &record.revoked);
        match self.by_number.read(&number, record) {
            Some(seen) => Found::Known(seen),
            None if self.assigned.includes(number) => Found::Expired,
            None => Found::Unknown,
        }
    }
}

/// The signing keys of a view. Only the view's single writer may modify them.
#[derive(Debug)]
pub(crate) struct SigningKeys {
    by_key: Table<KeyId, SigningKeyNumber>,
    by_number: Table<SigningKeyNumber, Record>,
    /// One more than the highest number that was ever assigned.
    next: Published,
}

impl SigningKeys {
    pub(crate) fn new() -> Self {
        Self {
            by_key: Table::new(),
            by_number: Table::new(),
            next: Published::new(0),
        }
    }

    pub(crate) fn assigned(&self) -> AssignedSigningKeys {
        AssignedSigningKeys(self.next.observe())
    }

    /// One more than the highest number that was ever assigned.
    pub(crate) fn next_number(&self) -> u64 {
        self.next.observe()
    }

    pub(crate) fn number_of(&self, key: &KeyId) -> Option<SigningKeyNumber> {
        self.by_key.read(key, |number| *number)
    }

    pub(crate) fn get(&self, number: SigningKeyNumber) -> Option<KnownSigningKey> {
        self.by_number
            .read(&number, |record| record.signing_key.clone())
    }

    /// A reader for several lookups.
    #[inline]
    pub(crate) fn reader(&self) -> SigningKeyReader<'_> {
        SigningKeyReader {
            // This count must be read before any signing key is looked up.
            assigned: self.assigned(),
            by_number: self.by_number.reader(),
        }
    }

    /// Every signing key that has not expired, in order of number, each with its revoked ids in
    /// order if `with_ids`.
    pub(crate) fn list(&self, with_ids: bool) -> Vec<(KnownSigningKey, Vec<TokenId>)> {
        let mut signing_keys = Vec::new();
        self.by_number.visit(|number, record| {
            let mut ids = Vec::new();
            if with_ids {
                record.revoked.visit(*number, |id| ids.push(id));
                ids.sort_unstable();
            }
            signing_keys.push((record.signing_key.clone(), ids));
        });
        signing_keys.sort_unstable_by_key(|(signing_key, _)| signing_key.number);
        signing_keys
    }

    /// Adds a signing key, unless `before` includes its number: then it was added before, and may
    /// have expired since. Call [`mark_assigned`](Self::mark_assigned) only afterwards: a reader
    /// that finds no signing key under a number that was assigned takes it for expired.
    pub(crate) fn open(&self, signing_key: KnownSigningKey, before: AssignedSigningKeys) {
        let number = signing_key.number;
        if before.includes(number) || self.get(number).is_some() {
            return;
        }
        let keys = signing_key.keys;
        let revoked = Arc::new(RevokedIds::none());
        self.by_number.put(
            number,
            Record {
                signing_key,
                revoked,
            },
        );
        for key in keys.iter() {
            self.by_key.put(key.key_id(), number);
        }
    }

    pub(crate) fn mark_assigned(&self, number: SigningKeyNumber) {
        let next = u64::from(number.0).saturating_add(1);
        self.next.raise(next, |held, new| new > held);
    }

    pub(crate) fn retire(&self, number: SigningKeyNumber, retired_at: Revision) {
        self.replace(number, |record| {
            (record.signing_key.state == SigningKeyState::Open).then(|| Record {
                signing_key: KnownSigningKey {
                    state: SigningKeyState::Retired(retired_at),
                    ..record.signing_key.clone()
                },
                revoked: Arc::clone(&record.revoked),
            })
        });
    }

    /// Marks a signing key as revoked, and drops its revoked token ids, which are now redundant.
    /// Readers that hold the previous record still see them.
    pub(crate) fn revoke(&self, number: SigningKeyNumber) {
        self.replace(number, |record| {
            record.signing_key.verifies().then(|| Record {
                signing_key: KnownSigningKey {
                    state: SigningKeyState::Revoked,
                    ..record.signing_key.clone()
                },
                revoked: Arc::new(RevokedIds::none()),
            })
        });
    }

    fn replace(&self, number: SigningKeyNumber, change: impl FnOnce(&Record) -> Option<Record>) {
        if let Some(record) = self.by_number.read(&number, change).flatten() {
            self.by_number.put(number, record);
        }
    }

    pub(crate) fn expire(&self, number: SigningKeyNumber) {
        self.mark_assigned(number);
        if let Some(signing_key) = self.get(number) {
            for key in signing_key.keys.iter() {
                self.by_key.remove(&key.key_id());
            }
            self.by_number.remove(&number);
        }
    }

    /// Drops ids that were revoked by `gc_horizon`. The horizon refuses their tokens, and all
    /// that were derived from them, because those were minted before the revocation.
    pub(crate) fn drop_ids_through(&self, gc_horizon: Revision) {
        let mut numbers = Vec::new();
        self.by_number.visit(|number, _| numbers.push(*number));
        for number in numbers {
            self.replace(number, |record| {
                let opened_at =
                    Some(record.signing_key.opened_at).filter(|at| *at <= gc_horizon)?;
                let rest =
                    (record.revoked).without_ids_through(Offset::between(opened_at, gc_horizon))?;
                Some(Record {
                    signing_key: record.signing_key.clone(),
                    revoked: Arc::new(rest),
                })
            });
        }
        self.by_number.free();
    }

    /// Adds a token id to its signing key's revoked set, growing the set if needed. Does nothing if
    /// the key is revoked or not in the view. The id was revoked at revision `by` or earlier.
    pub(crate) fn revoke_token(&self, id: TokenId, by: Revision) {
        let number = id.issuer();
        let offset = |record: &Record| Offset::between(record.signing_key.opened_at, by);
        let added = self.by_number.read(&number, |record| {
            if record.signing_key.verifies() {
                record.revoked.add(&id, offset(record))
            } else {
                Ok(())
            }
        });
        if let Some(Err(Full)) = added {
            self.replace(number, |record| {
                let revoked = record.revoked.grown();
                revoked.add(&id, offset(record)).ok()?;
                Some(Record {
                    signing_key: record.signing_key.clone(),
                    revoked: Arc::new(revoked),
                })
            });
            self.by_number.free();
        }
    }
}
