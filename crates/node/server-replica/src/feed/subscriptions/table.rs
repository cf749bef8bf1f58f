//! The table of verifiers: when each one's lease from this node expires, and which revision it has
//! applied. Pure: the time is an argument.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use chancery_credential::Revision;
use chancery_revocation::BootTime;
use chancery_server_listener::caller::QuotaKey;
use thiserror::Error;

/// The id of a row. It is never used again for another row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RowId(u64);

/// The verifier table is full, in total or for one principal. No entry is evicted, because a change
/// could then be reported as enforced at a verifier that lacks it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum VerifierLimitReached {
    #[error(
        "this node has reached its limit of {0} subscribed verifiers, including those that \
         disconnected recently"
    )]
    Node(usize),
    #[error(
        "this node has reached its per-caller limit of {0} subscribed verifiers, including those \
         that disconnected recently"
    )]
    Principal(usize),
}

/// One verifier's principal, applied revision and lease expiry.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub holder: QuotaKey,
    /// The verifier has applied everything up to here.
    pub revision: Revision,
    /// When the verifier's last lease from this node expires.
    pub until: BootTime,
}

/// The rows, also ordered by what they have applied and by when they expire.
pub(super) struct VerifierList {
    rows: BTreeMap<RowId, Entry>,
    revisions: BTreeSet<(Revision, RowId)>,
    ends: BTreeSet<(BootTime, RowId)>,
    holders: HashMap<QuotaKey, usize>,
    next: u64,
    max_rows: usize,
    max_per_principal: usize,
}

impl VerifierList {
    pub(super) fn with_limits(max_rows: usize, max_per_principal: usize) -> Self {
        Self {
            rows: BTreeMap::new(),
            revisions: BTreeSet::new(),
            ends: BTreeSet::new(),
            holders: HashMap::new(),
            next: 0,
            max_rows,
            max_per_principal,
        }
    }

    pub(super) fn count(&self) -> usize {
        self.rows.len()
    }

    /// Whether nothing at all is left in it.
    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
            && self.revisions.is_empty()
            && self.ends.is_empty()
            && self.holders.is_empty()
    }

    /// The lowest revision of the verifiers that can serve after `now`; `None` without any.
    pub(super) fn least(&mut self, now: BootTime) -> Option<Revision> {
        self.drop_expired(now);
        self.revisions.first().map(|(revision, _)| *revision)
    }

    /// When the last lease of a principal's verifiers expires. Those that released their lease, by
    /// reporting the greatest revision, do not count.
    pub(super) fn last_lease_of(&self, holder: &QuotaKey) -> Option<BootTime> {
        let rows = self.rows.values().filter(|row| row.holder == *holder);
        let open = rows.filter(|row| row.revision != Revision(u64::MAX));
        open.map(|row| row.until).max()
    }

    /// Records what a verifier has applied, which never goes back.
    pub(super) fn set_applied(&mut self, id: RowId, revision: Revision) {
        if let Some(row) = self.rows.get_mut(&id)
            && revision > row.revision
        {
            self.revisions.remove(&(row.revision, id));
            self.revisions.insert((revision, id));
            row.revision = revision;
        }
    }

    /// Extends a verifier's lease and updates its applied revision, or inserts a new row if it has
    /// no unexpired one. Returns the row's ID.
    pub(super) fn insert_or_extend(
        &mut self,
        id: Option<RowId>,
        entry: Entry,
        now: BootTime,
    ) -> Result<RowId, VerifierLimitReached> {
        self.drop_expired(now);
        if let Some(id) = id
            && let Some(row) = self.rows.get_mut(&id)
        {
            // An earlier answer stays valid, even if the max age (V) was lowered since.
            if entry.until > row.until {
                self.ends.remove(&(row.until, id));
                self.ends.insert((entry.until, id));
                row.until = entry.until;
            }
            self.set_applied(id, entry.revision);
            return Ok(id);
        }
        self.insert(entry)
    }

    fn insert(&mut self, entry: Entry) -> Result<RowId, VerifierLimitReached> {
        if self.rows.len() >= self.max_rows {
            return Err(VerifierLimitReached::Node(self.max_rows));
        }
        let of_principal = self.holders.get(&entry.holder).copied().unwrap_or(0);
        if of_principal >= self.max_per_principal {
            return Err(VerifierLimitReached::Principal(self.max_per_principal));
        }
        let id = RowId(self.next);
        self.next += 1;
        self.holders.insert(entry.holder.clone(), of_principal + 1);
        self.revisions.insert((entry.revision, id));
        self.ends.insert((entry.until, id));
        self.rows.insert(id, entry);
        Ok(id)
    }

    fn drop_expired(&mut self, now: BootTime) {
        while let Some((until, id)) = self.ends.first().copied()
            && until <= now
        {
            self.ends.remove(&(until, id));
            let Some(row) = self.rows.remove(&id) else {
                continue;
            };
            self.revisions.remove(&(row.revision, id));
            match self.holders.get_mut(&row.holder) {
                Some(count) if *count > 1 => *count -= 1,
                _ => drop(self.holders.remove(&row.holder)),
            }
        }
    }
}
