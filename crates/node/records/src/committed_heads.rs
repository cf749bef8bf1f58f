//! Checks segments against the heads that their node recorded in the Raft log. The hash chain alone
//! cannot reveal that somebody rewrote the whole chain, or truncated its end.

use std::collections::{BTreeMap, BTreeSet};

use chancery_authority::RecordsHead;
use chancery_machine::Rfc3339;

use super::{Damage, read::SegmentReader};

/// A head of the issuance log, and when it was committed to the Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommittedHead {
    /// The end of the issuance log at that time.
    pub head: RecordsHead,
    /// Milliseconds since the Unix epoch, by the cluster wall clock.
    pub at_ms: u64,
}

/// Compares the segments with the committed heads during verification.
#[derive(Debug, Default)]
pub(super) struct HeadChecker<'a> {
    /// The heads that have not been reached yet, keyed by segment and length.
    left: BTreeMap<(u64, u64), &'a CommittedHead>,
    /// The number of heads that matched the files.
    pub(super) found: u64,
    /// The segments that differ from their committed heads. Each is reported only once.
    changed: BTreeSet<u64>,
    damage: Vec<Damage>,
    last_segment: u64,
}

impl<'a> HeadChecker<'a> {
    pub(super) fn new(heads: &'a [CommittedHead]) -> Self {
        let key = |noted: &CommittedHead| (noted.head.segment, noted.head.length);
        Self {
            left: heads.iter().map(|noted| (key(noted), noted)).collect(),
            ..Self::default()
        }
    }

    /// Checks the committed head, if any, at the end of the frame that was just read.
    pub(super) fn passed(&mut self, reader: &SegmentReader) {
        let (header, end) = (reader.header(), reader.end());
        let Some(noted) = self.left.remove(&(header.segment, end.length)) else {
            return;
        };
        let records = header.records_before + reader.records_read();
        let is_same = noted.head.hash == end.hash
            && noted.head.records == records
            && noted.head.node == header.node;
        match is_same {
            true => self.found += 1,
            false => self.add(
                noted,
                end.length,
                "the segment was modified somewhere before this byte offset",
            ),
        }
    }

    /// Called at the end of a segment. Its remaining heads match no frame boundary, which is
    /// damage.
    pub(super) fn ended(&mut self, reader: &SegmentReader) {
        let segment = reader.header().segment;
        self.last_segment = self.last_segment.max(segment);
        let end = reader.offset();
        let rest = self.left.range((segment, 0)..=(segment, u64::MAX));
        let rest: Vec<_> = rest.map(|(key, noted)| (*key, *noted)).collect();
        for (key, noted) in rest {
            self.left.remove(&key);
            let what = match noted.head.length > end {
                true => "the segment was truncated, or this is an older copy",
                false => "the segment was rewritten",
            };
            self.add(noted, end.min(noted.head.length), what);
        }
    }

    /// All damage found, including heads of missing segments. The chain walk reports segments that
    /// are missing between others.
    pub(super) fn into_damage(mut self) -> Vec<Damage> {
        let after = (self.last_segment.saturating_add(1), 0);
        if let Some((_, noted)) = self.left.range(after..).next_back() {
            self.add(
                noted,
                0,
                "the segment is missing, or this is an older copy of the issuance log",
            );
        }
        self.damage
    }

    fn add(&mut self, noted: &CommittedHead, offset: u64, what: &str) {
        let RecordsHead {
            segment,
            length,
            records,
            ..
        } = noted.head;
        if self.changed.insert(segment) {
            self.damage.push(Damage {
                segment,
                offset,
                what: format!(
                    "{what}: according to the cluster's Raft log, the segment had {length} bytes, \
                     and the issuance log had {records} records, at {}",
                    Rfc3339::Seconds(noted.at_ms / 1_000)
                ),
            });
        }
    }
}
