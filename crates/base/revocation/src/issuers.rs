//! The signing keys (issuers) in a view, each with its revoked token ids.

use std::sync::Arc;

use chancery_credential::{
    EpochNumber, IssuerKeys, IssuerNumber, KeyId, NodeNumber, Revision, TokenId,
};

use crate::memory::{Published, Reader, Table};
use crate::revoked_ids::{Full, Offset, RevokedIds};

/// The state of a signing key. A view does not list expired signing keys.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum IssuerState {
    /// The process that holds its key may sign.
    Open,
    /// It no longer signs; its tokens with a `rev` up to this one still verify.
    Retired(Revision),
    /// All of the key's tokens are invalid, whatever their `rev`, since an attacker with the key
    /// could choose any `rev`.
    Revoked,
}

/// An issuer: the signing keys of a process, with a number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issuer {
    /// Its number, never reused.
    pub number: IssuerNumber,
    /// The node whose process holds the private key.
    pub node: NodeNumber,
    /// The key epoch that it belongs to.
    pub epoch: EpochNumber,
    /// The revision that registered the key. Its tokens with a lower `rev` are refused.
    pub opened_at: Revision,
    /// The public keys that its tokens are verified with.
    pub keys: IssuerKeys,
    /// Whether it is active, retired or revoked.
    pub state: IssuerState,
}

impl Issuer {
    /// Whether its tokens can verify: it is active or retired, and its keys belong in the JWKS.
    #[must_use]
    pub const fn verifies(&self) -> bool {
        !matches!(self.state, IssuerState::Revoked)
    }
}

/// A signing key and the ids revoked under it. A record is replaced as a whole, also to make the
/// set of ids larger: a reader that still has the previous record finds in it every id that was
/// revoked before.
#[derive(Clone)]
struct Record {
    issuer: Issuer,
    revoked: Arc<RevokedIds>,
}

/// How many signing key numbers had been assigned when this was read. Read it before the signing
/// keys that are compared with it.
#[derive(Copy, Clone, Debug)]
pub(crate) struct AssignedIssuers(u64);

impl AssignedIssuers {
    pub(crate) fn includes(self, number: IssuerNumber) -> bool {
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
pub(crate) struct IssuerReader<'v> {
    assigned: AssignedIssuers,
    by_number: Reader<'v, IssuerNumber, Record>,
}

impl IssuerReader<'_> {
    /// Passes the signing key that `id` names to `inspect`, and whether `id` is revoked under it.
    #[inline]
    pub(crate) fn find<R>(
        &self,
        id: &TokenId,
        inspect: impl FnOnce(&Issuer, bool) -> R,
    ) -> Found<R> {
        self.find_with_ids(id.issuer(), |issuer, revoked| {
            inspect(issuer, revoked.contains(id))
        })
    }

    /// Passes a signing key to `inspect`, with all ids that are revoked under it.
    pub(crate) fn find_with_ids<R>(
        &self,
        number: IssuerNumber,
        inspect: impl FnOnce(&Issuer, &RevokedIds) -> R,
    ) -> Found<R> {
        let record = |record: &Record| inspect(&record.issuer, &record.revoked);
        match self.by_number.read(&number, record) {
            Some(seen) => Found::Known(seen),
            None if self.assigned.includes(number) => Found::Expired,
            None => Found::Unknown,
        }
    }
}

/// The signing keys of a view. Only the view's single writer may modify them.
#[derive(Debug)]
pub(crate) struct Issuers {
    by_key: Table<KeyId, IssuerNumber>,
    by_number: Table<IssuerNumber, Record>,
    /// One more than the highest number that was ever assigned.
    next: Published,
}

impl Issuers {
    pub(crate) fn new() -> Self {
        Self {
            by_key: Table::new(),
            by_number: Table::new(),
            next: Published::new(0),
        }
    }

    pub(crate) fn assigned(&self) -> AssignedIssuers {
        AssignedIssuers(self.next.observe())
    }

    /// One more than the highest number that was ever assigned.
    pub(crate) fn next_number(&self) -> u64 {
        self.next.observe()
    }

    pub(crate) fn number_of(&self, key: &KeyId) -> Option<IssuerNumber> {
        self.by_key.read(key, |number| *number)
    }

    pub(crate) fn get(&self, number: IssuerNumber) -> Option<Issuer> {
        self.by_number.read(&number, |record| record.issuer.clone())
    }

    /// A reader for several lookups.
    #[inline]
    pub(crate) fn reader(&self) -> IssuerReader<'_> {
        IssuerReader {
            // This count must be read before any signing key is looked up.
            assigned: self.assigned(),
            by_number: self.by_number.reader(),
        }
    }

    /// Every signing key that has not expired, in order of number, each with its revoked ids in
    /// order if `with_ids`.
    pub(crate) fn list(&self, with_ids: bool) -> Vec<(Issuer, Vec<TokenId>)> {
        let mut issuers = Vec::new();
        self.by_number.visit(|number, record| {
            let mut ids = Vec::new();
            if with_ids {
                record.revoked.visit(*number, |id| ids.push(id));
                ids.sort_unstable();
            }
            issuers.push((record.issuer.clone(), ids));
        });
        issuers.sort_unstable_by_key(|(issuer, _)| issuer.number);
        issuers
    }

    /// Adds a signing key, unless `before` includes its number: then it was added before, and may
    /// have expired since. Call [`mark_assigned`](Self::mark_assigned) only afterwards: a reader
    /// that finds no signing key under a number that was assigned takes it for expired.
    pub(crate) fn open(&self, issuer: Issuer, before: AssignedIssuers) {
        let number = issuer.number;
        if before.includes(number) || self.get(number).is_some() {
            return;
        }
        let keys = issuer.keys;
        let revoked = Arc::new(RevokedIds::none());
        self.by_number.put(number, Record { issuer, revoked });
        for key in keys.iter() {
            self.by_key.put(key.key_id(), number);
        }
    }

    pub(crate) fn mark_assigned(&self, number: IssuerNumber) {
        let next = u64::from(number.0).saturating_add(1);
        self.next.raise(next, |held, new| new > held);
    }

    pub(crate) fn retire(&self, number: IssuerNumber, retired_at: Revision) {
        self.replace(number, |record| {
            (record.issuer.state == IssuerState::Open).then(|| Record {
                issuer: Issuer {
                    state: IssuerState::Retired(retired_at),
                    ..record.issuer.clone()
                },
                revoked: Arc::clone(&record.revoked),
            })
        });
    }

    /// Marks a signing key as revoked, and drops its revoked token ids, which are now redundant.
    /// Readers that hold the previous record still see them.
    pub(crate) fn revoke(&self, number: IssuerNumber) {
        self.replace(number, |record| {
            record.issuer.verifies().then(|| Record {
                issuer: Issuer {
                    state: IssuerState::Revoked,
                    ..record.issuer.clone()
                },
                revoked: Arc::new(RevokedIds::none()),
            })
        });
    }

    fn replace(&self, number: IssuerNumber, change: impl FnOnce(&Record) -> Option<Record>) {
        if let Some(record) = self.by_number.read(&number, change).flatten() {
            self.by_number.put(number, record);
        }
    }

    pub(crate) fn expire(&self, number: IssuerNumber) {
        self.mark_assigned(number);
        if let Some(issuer) = self.get(number) {
            for key in issuer.keys.iter() {
                self.by_key.remove(&key.key_id());
            }
            self.by_number.remove(&number);
        }
    }

    /// Drops ids that were revoked by `floor`. The floor refuses their tokens, and all that were
    /// derived from them, because those were minted before the revocation.
    pub(crate) fn drop_ids_through(&self, floor: Revision) {
        let mut numbers = Vec::new();
        self.by_number.visit(|number, _| numbers.push(*number));
        for number in numbers {
            self.replace(number, |record| {
                let opened_at = Some(record.issuer.opened_at).filter(|at| *at <= floor)?;
                let rest =
                    (record.revoked).without_ids_through(Offset::between(opened_at, floor))?;
                Some(Record {
                    issuer: record.issuer.clone(),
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
        let offset = |record: &Record| Offset::between(record.issuer.opened_at, by);
        let added = self.by_number.read(&number, |record| {
            if record.issuer.verifies() {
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
                    issuer: record.issuer.clone(),
                    revoked: Arc::new(revoked),
                })
            });
            self.by_number.free();
        }
    }
}
