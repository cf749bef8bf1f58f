//! Drops unreachable rows, a bounded number with each command, so that no single command pays for a
//! million ids that expire together.

use crate::bounds::SWEPT_ROWS;
use crate::command::idempotency::request_horizon_ms;
use crate::state::State;
use crate::state::row::RowKey;

impl State {
    /// Drops up to [`SWEPT_ROWS`] rows: first requests too old to retry, then revoked ids of
    /// expired signing keys, then revoked ids and watermarks at or below the garbage-collection
    /// horizon, then people's usage of past periods.
    pub(crate) fn sweep(&mut self) {
        for _ in 0..SWEPT_ROWS {
            let unreachable = (self.old_request())
                .or_else(|| self.orphaned_token())
                .or_else(|| self.obsolete_token())
                .or_else(|| self.obsolete_watermark())
                .or_else(|| self.ended_person_budget());
            match unreachable {
                Some(key) => self.erase(key),
                None => return,
            }
        }
    }

    fn old_request(&self) -> Option<RowKey> {
        let (key, _) = self.tables.requests.first_key_value()?;
        let horizon_ms = request_horizon_ms(self.log_time_ms());
        (key.id.time_ms < horizon_ms).then(|| RowKey::Request(key.clone()))
    }

    fn orphaned_token(&self) -> Option<RowKey> {
        let known = &self.tables.signing_keys;
        let mut orphaned = (self.tables.revoked.iter())
            .filter(|(signing_key, _)| !known.contains_key(signing_key));
        let (_, tokens) = orphaned.next()?;
        tokens
            .keys()
            .next()
            .map(|token| RowKey::RevokedToken(*token))
    }

    fn obsolete_token(&self) -> Option<RowKey> {
        let (revision, token) = self.tables.revoked_at.first_key_value()?;
        (*revision <= self.gc_horizon()).then_some(RowKey::RevokedToken(*token))
    }

    fn obsolete_watermark(&self) -> Option<RowKey> {
        let (revision, subjects) = self.tables.watermark_at.first_key_value()?;
        let subject = subjects
            .first()
            .filter(|_| *revision <= self.gc_horizon())?;
        Some(RowKey::Watermark(subject.clone()))
    }
}
