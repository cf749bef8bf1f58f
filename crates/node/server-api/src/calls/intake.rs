//! Recognizes retried reports, and enforces each reporter's quota.

use std::collections::HashMap;

use chancery_revocation::BootTime;

/// The minimum number of recent report IDs that are remembered to recognize retries. A retry of an
/// older report is stored again, and searches filter out the duplicate.
const REMEMBERED: usize = 50_000;
const BURST_SECONDS: u64 = 10;
/// The fixed overhead, in bytes, that each report is charged against its reporter's quota.
const REPORT_BYTES: u64 = 512;
const SECOND: u64 = 1_000_000_000;

/// What to do with a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Disposition {
    /// This node has not seen the report before: store it.
    New,
    /// The report was seen here or at a peer, but may not be fully stored: store it again.
    Retry,
    /// The report was already handled: acknowledge it again with this number of stored copies.
    Done(u32),
    /// The reporter is over its quota: drop the report, and record its calls as lost.
    OverQuota,
    /// The report cannot be handled now: ask the reporter to retry. It may already be stored, so
    /// its calls are not recorded as lost.
    Later,
}

#[derive(Default)]
pub(super) struct Intake {
    /// Recently seen reports by batch ID, with their number of copies; `None` until acknowledged.
    recent: HashMap<u128, Option<u32>>,
    older: HashMap<u128, Option<u32>>,
    /// For each reporter, the boot time in nanoseconds at which its byte allowance has refilled.
    full_at: HashMap<String, u64>,
}

impl Intake {
    pub(super) fn admit(
        &mut self,
        id: u128,
        reporter: &str,
        bytes: usize,
        bytes_per_second: u64,
        now: BootTime,
    ) -> Disposition {
        let seen = self.seen(id);
        if let Some(Some(copies)) = seen {
            return Disposition::Done(copies);
        }
        let cost = (bytes as u64 + REPORT_BYTES) * SECOND / bytes_per_second.max(1);
        let full_at = self.full_at.entry(reporter.to_owned()).or_default();
        let charged = now.0.max(*full_at) + cost;
        let is_within = charged <= now.0 + BURST_SECONDS * SECOND;
        if is_within {
            *full_at = charged;
        }
        match (seen, is_within) {
            (Some(_), true) => Disposition::Retry,
            (Some(_), false) => Disposition::Later,
            (None, true) => {
                self.remember(id, None);
                Disposition::New
            }
            (None, false) => {
                self.remember(id, Some(0));
                Disposition::OverQuota
            }
        }
    }

    /// Remembers the ID of a report that a peer replicated here, so that a retry is recognized.
    pub(super) fn note_copy(&mut self, id: u128) {
        if self.seen(id).is_none() {
            self.remember(id, None);
        }
    }

    /// Marks a report as acknowledged with `copies` copies. Returns false if it already was.
    pub(super) fn finish(&mut self, id: u128, copies: u32) -> bool {
        let is_first = self.seen(id).flatten().is_none();
        self.remember(id, Some(copies));
        is_first
    }

    /// Forgets the reporters whose rate allowance has fully refilled.
    pub(super) fn forget_idle(&mut self, now: BootTime) {
        self.full_at.retain(|_, full_at| *full_at > now.0);
    }

    fn seen(&self, id: u128) -> Option<Option<u32>> {
        self.recent.get(&id).or(self.older.get(&id)).copied()
    }

    fn remember(&mut self, id: u128, copies: Option<u32>) {
        if self.recent.len() >= REMEMBERED {
            std::mem::swap(&mut self.recent, &mut self.older);
            self.recent.clear();
        }
        self.recent.insert(id, copies);
    }
}

#[cfg(test)]
mod tests {
    use super::{Disposition::*, *};

    /// Admits a report that takes four seconds of the quota.
    fn admit(intake: &mut Intake, id: u128, reporter: &str, seconds: u64) -> Disposition {
        intake.admit(id, reporter, 3_488, 1_000, BootTime(seconds * SECOND))
    }

    #[test]
    fn a_retried_report_is_counted_only_once_as_new_or_as_a_gap() {
        let intake = &mut Intake::default();
        assert_eq!(admit(intake, 1, "a", 0), New);
        assert_eq!(admit(intake, 1, "a", 0), Retry);
        assert_eq!(admit(intake, 1, "a", 0), Later, "retries use the quota");
        assert!(intake.finish(1, 2) && !intake.finish(1, 2));
        assert_eq!(admit(intake, 1, "a", 0), Done(2));

        assert_eq!(admit(intake, 2, "a", 0), OverQuota);
        assert_eq!(admit(intake, 2, "a", 0), Done(0));
        assert_eq!(admit(intake, 3, "b", 0), New, "quotas are separate");
        intake.forget_idle(BootTime(SECOND));
        assert_eq!(admit(intake, 4, "a", 1), OverQuota);
        assert_eq!(admit(intake, 5, "a", 2), New);

        intake.note_copy(6);
        assert_eq!(admit(intake, 6, "c", 2), Retry);
    }

    #[test]
    fn the_number_of_remembered_report_ids_is_bounded() {
        let mut intake = Intake::default();
        (0..3 * REMEMBERED as u128).for_each(|id| intake.note_copy(id));
        assert_eq!(intake.recent.len() + intake.older.len(), 2 * REMEMBERED);
    }
}
