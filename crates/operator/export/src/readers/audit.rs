//! Reads the audit log.

use chancery_admin::Failure;
use chancery_client::v1;
use prost::Message;

use super::{Page, exported::Exported};
use crate::{Log, Source, now_ms, tables::Gap};

#[derive(Clone, PartialEq, Message)]
pub(crate) struct AuditPosition {
    #[prost(uint64, tag = "1")]
    next_revision: u64,
    /// The time up to which the log has been read.
    #[prost(uint64, tag = "2")]
    pub read_ms: u64,
    /// A gap has been exported for the evictions before this revision.
    #[prost(uint64, tag = "3")]
    evicted_before: u64,
    /// Absent in a position that release 0.2.0 saved.
    #[prost(message, optional, tag = "4")]
    exported: Option<Exported>,
}

pub(crate) fn read_audit(source: &Source, position: &mut AuditPosition) -> Result<Page, Failure> {
    let asked_ms = now_ms();
    let response = source.audit(position.next_revision)?;
    Ok(position.advance(response, asked_ms))
}

impl AuditPosition {
    /// Starts over in the log of a restored cluster.
    pub(crate) fn follow_restore(&mut self) {
        self.exported().rewind();
        (self.next_revision, self.evicted_before) = (0, 0);
    }

    fn exported(&mut self) -> &mut Exported {
        let released = || Exported::before(self.next_revision, self.read_ms);
        self.exported.get_or_insert_with(released)
    }

    fn advance(&mut self, mut response: v1::ReadAuditLogResponse, asked_ms: u64) -> Page {
        let mut gaps = Vec::new();
        let expired_ms = asked_ms.saturating_sub(response.retention_ms);
        if (1..expired_ms).contains(&self.read_ms) {
            let cause = "entries expired before they were exported";
            gaps.push(Gap::new(Log::Audit, self.read_ms, expired_ms, cause));
        }
        if response.evicted_before_revision > self.evicted_before {
            self.evicted_before = response.evicted_before_revision;
            let cause = format!(
                "the audit log is full, and may have evicted entries before revision {}",
                self.evicted_before
            );
            gaps.push(Gap::new(Log::Audit, self.read_ms, asked_ms, &cause));
        }
        let next = response
            .entries
            .last()
            .map(|it| it.revision.saturating_add(1));
        let exported = self.exported();
        response.entries.retain(|entry| exported.add(entry));
        self.next_revision = next.unwrap_or(self.next_revision);
        if let Some(last) = response.entries.last() {
            self.read_ms = last.log_time_ms;
        }
        if !response.has_more {
            self.read_ms = asked_ms;
        }
        Page {
            audit: response.entries,
            gaps,
            has_more: response.has_more,
            ..Page::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_and_eviction_each_leave_one_gap() {
        let mut position = AuditPosition::default();
        let mut gaps = |asked_ms, evicted| {
            let mut response = v1::ReadAuditLogResponse::default();
            (response.retention_ms, response.evicted_before_revision) = (100, evicted);
            position.advance(response, asked_ms).gaps.len()
        };
        assert_eq!([gaps(1_000, 0), gaps(1_100, 0)], [0, 0]);
        assert_eq!([gaps(1_300, 0), gaps(1_301, 0)], [1, 0]);
        assert_eq!([gaps(1_302, 7), gaps(1_303, 7)], [1, 0]);
    }
}
