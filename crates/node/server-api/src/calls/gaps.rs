//! Adds up the calls that this node could not record, so that a flood of refused reports writes
//! only one gap a second for each reporter.

use std::collections::BTreeMap;

use chancery_calls::{Batch, Gap};
use chancery_wire::v1;

/// Why this node did not record a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    Quota,
    Disk,
    Audience,
}

impl Cause {
    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::Quota => "quota",
            Self::Disk => "disk",
            Self::Audience => "audience",
        }
    }

    const fn text(self) -> &'static str {
        match self {
            Self::Quota => "over the reporter's quota",
            Self::Disk => "no node had a working disk with free space",
            Self::Audience => "the service is not registered for their audience",
        }
    }
}

/// Counts of lost calls (gaps) that are not yet stored in any node's call log.
pub(super) struct PendingGaps {
    /// This process's random ID. Together with `sequence`, it gives each gap a unique batch ID.
    process: u64,
    sequence: u64,
    growing: BTreeMap<(String, Cause), Batch>,
    /// Gaps that are being stored. They no longer change, because a node may already have them.
    storing: Vec<Batch>,
}

impl PendingGaps {
    pub(super) const fn new(process: u64) -> Self {
        Self {
            process,
            sequence: 0,
            growing: BTreeMap::new(),
            storing: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, reporter: &str, cause: Cause, calls: u64, now_ms: u64) {
        let entry = self.growing.entry((reporter.to_owned(), cause));
        let batch = entry.or_insert_with(|| {
            self.sequence += 1;
            Batch {
                reporter: reporter.to_owned(),
                process: self.process,
                sequence: self.sequence,
                ..Batch::default()
            }
        });
        let before = batch.gap.as_ref().map_or(0, |gap| gap.count);
        batch.time_ms = now_ms;
        batch.gap = Some(Gap {
            count: before.saturating_add(calls),
            cause: cause.text().to_owned(),
        });
    }

    /// The gaps to store. They stay listed until each is [`stored`](Self::stored).
    pub(super) fn due(&mut self) -> Vec<Batch> {
        if self.storing.is_empty() {
            self.storing = std::mem::take(&mut self.growing).into_values().collect();
        }
        self.storing.clone()
    }

    pub(super) fn stored(&mut self, gap: &Batch) {
        self.storing
            .retain(|stored| stored.sequence != gap.sequence);
    }

    pub(super) fn listed(&self) -> Vec<v1::CallGap> {
        let batches = self.growing.values().chain(&self.storing);
        batches.filter_map(Batch::listed_gap).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_stops_growing_once_a_node_may_have_stored_it() {
        let mut gaps = PendingGaps::new(1);
        let counts = |gaps: &PendingGaps| Vec::from_iter(gaps.listed().iter().map(|it| it.count));
        gaps.add("service:a", Cause::Disk, 1, 10);
        gaps.add("service:a", Cause::Disk, 2, 20);
        let due = gaps.due();
        gaps.add("service:a", Cause::Disk, 4, 30);
        assert_eq!(gaps.due(), due, "a failed attempt is repeated");
        assert_eq!(counts(&gaps), [4, 3]);
        gaps.stored(&due[0]);
        assert_eq!(counts(&gaps), [4]);
        assert_ne!(gaps.due()[0].id(), due[0].id());
    }
}
