//! Remembers which entries of the audit log have been exported, across restores.
//!
//! Revisions are unique only within one cluster's history. Two restores of one backup continue at
//! the same revision, and the restore of an older backup at a lower one. After a restore, the
//! exporter therefore reads the whole audit log again, and skips the entries that it recognizes.
//!
//! A *branch* is the part of a log between two restores. Its first entry identifies it. The entry
//! that records a restore is a branch by itself, because it depends only on the backup.

use chancery_client::v1::HistoryEntry;
use prost::Message;

/// The branch of the original cluster, or one whose first entry has expired.
const UNKNOWN: u32 = 0;

#[derive(Clone, PartialEq, Message)]
pub(super) struct Exported {
    /// The last one contains the entry that was read last, if `is_open`.
    #[prost(message, repeated, tag = "1")]
    ranges: Vec<Range>,
    #[prost(bool, tag = "2")]
    is_open: bool,
    /// The branch of the entry that was read last.
    #[prost(fixed32, tag = "3")]
    branch: u32,
    /// Whether that entry records a restore.
    #[prost(bool, tag = "4")]
    follows_restore: bool,
}

/// Consecutive exported entries of one branch. All bounds are inclusive.
#[derive(Clone, PartialEq, Message)]
struct Range {
    #[prost(fixed32, tag = "1")]
    branch: u32,
    #[prost(uint64, tag = "2")]
    first_revision: u64,
    #[prost(uint64, tag = "3")]
    last_revision: u64,
    #[prost(uint64, tag = "4")]
    earliest_ms: u64,
    #[prost(uint64, tag = "5")]
    latest_ms: u64,
}

impl Exported {
    /// For the position of a release that saved only the next revision, and the time of its read.
    pub(super) fn before(next_revision: u64, read_ms: u64) -> Self {
        let range = next_revision.checked_sub(1).map(|last_revision| Range {
            last_revision,
            latest_ms: read_ms,
            ..Range::default()
        });
        Self {
            ranges: range.into_iter().collect(),
            ..Self::default()
        }
    }

    /// Prepares for a log that is read from its start.
    pub(super) fn rewind(&mut self) {
        (self.is_open, self.branch, self.follows_restore) = (false, UNKNOWN, false);
    }

    /// Takes the log's next entry, and returns whether it is new.
    pub(super) fn add(&mut self, entry: &HistoryEntry) -> bool {
        let is_restore = entry.actor == "birth" && entry.command == "SUSPEND";
        if is_restore || self.follows_restore {
            (self.branch, self.is_open) = (branch_from(entry), false);
        }
        self.follows_restore = is_restore;
        if self.ranges.iter().any(|it| it.contains(self.branch, entry)) {
            self.is_open = false;
            return false;
        }
        let (revision, time_ms) = (entry.revision, entry.log_time_ms);
        match self.ranges.last_mut().filter(|_| self.is_open) {
            Some(range) => {
                range.last_revision = revision;
                range.earliest_ms = range.earliest_ms.min(time_ms);
                range.latest_ms = range.latest_ms.max(time_ms);
            }
            None => self.ranges.push(Range {
                branch: self.branch,
                first_revision: revision,
                last_revision: revision,
                earliest_ms: time_ms,
                latest_ms: time_ms,
            }),
        }
        self.is_open = true;
        true
    }
}

impl Range {
    fn contains(&self, branch: u32, entry: &HistoryEntry) -> bool {
        let is_same_branch = match self.branch == UNKNOWN || branch == UNKNOWN {
            // Two clusters rarely reach the same revision at the same time.
            true => (self.earliest_ms..=self.latest_ms).contains(&entry.log_time_ms),
            false => self.branch == branch,
        };
        is_same_branch && (self.first_revision..=self.last_revision).contains(&entry.revision)
    }
}

/// Identifies a branch by fields of its first entry that all releases report alike.
fn branch_from(first: &HistoryEntry) -> u32 {
    let mut bytes = first.request_id.clone().unwrap_or_default().random;
    bytes.extend(first.revision.to_be_bytes());
    bytes.extend(first.log_time_ms.to_be_bytes());
    bytes.extend(first.reason.as_bytes());
    crc32c::crc32c(&bytes).max(UNKNOWN + 1)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use chancery_client::v1::RequestId;

    use super::*;

    /// Appends a command with a unique `reason`.
    fn change(log: &mut Vec<HistoryEntry>, unique: u64, time_ms: u64) {
        log.push(HistoryEntry {
            revision: log.last().map_or(0, |it| it.revision) + 1,
            log_time_ms: time_ms,
            reason: unique.to_string(),
            request_id: Some(RequestId {
                time_ms,
                random: unique.to_be_bytes().into(),
            }),
            ..HistoryEntry::default()
        });
    }

    fn restored(backup: &[HistoryEntry]) -> Vec<HistoryEntry> {
        let last = backup.last().unwrap();
        let restore = HistoryEntry {
            revision: last.revision + (1 << 32),
            log_time_ms: last.log_time_ms,
            actor: "birth".to_owned(),
            command: "SUSPEND".to_owned(),
            reason: format!("restored {}", last.reason),
            ..HistoryEntry::default()
        };
        [backup, &[restore]].concat()
    }

    /// The exporter reads a part of each cluster's log, or none. Any earlier state is then restored.
    #[test]
    fn each_entry_is_new_exactly_once_after_any_sequence_of_restores() {
        for seed in 0..500 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (mut log, mut logs) = (Vec::new(), Vec::new());
            let (mut exported, mut seen) = (Exported::default(), BTreeSet::new());
            for cluster in 0..8 {
                for step in 0..rng.u64(1..6) {
                    // All restored clusters run at the same time.
                    change(&mut log, cluster * 10 + step, cluster.min(1) * 10 + step);
                }
                exported.rewind();
                for entry in &log[..rng.usize(..=log.len())] {
                    let is_new = seen.insert(entry.reason.clone());
                    assert_eq!(exported.add(entry), is_new, "seed {seed}: {entry:?}");
                }
                logs.push(log);
                let source = &logs[rng.usize(..logs.len())];
                log = restored(&source[..rng.usize(1..=source.len())]);
            }
        }
    }

    #[test]
    fn entries_are_recognized_without_the_start_of_their_branch() {
        let mut backup = Vec::new();
        change(&mut backup, 1, 1);
        let (mut first, mut second) = (restored(&backup), restored(&backup));
        for time_ms in 10..15 {
            change(&mut first, time_ms, time_ms);
            change(&mut second, time_ms + 10, time_ms + 10);
        }
        let mut current = Exported::default();
        assert!(first.iter().all(|entry| current.add(entry)));
        let released = Exported::before(first[6].revision + 1, 15);
        for mut exported in [current, released] {
            exported.rewind();
            assert!(
                !first[4..].iter().any(|entry| exported.add(entry)),
                "expired"
            );
            exported.rewind();
            let new = second.iter().filter(|entry| exported.add(entry));
            assert_eq!(new.count(), 5);
        }
    }
}
