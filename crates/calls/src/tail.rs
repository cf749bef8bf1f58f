//! Follows all nodes' call logs, and yields each call once.

use std::{collections::BTreeMap, time::Duration};

use chancery_wire::v1;
use prost::Message;

use crate::{
    cursor::{Cursor, REMEMBER_MS},
    record::{self, Origin},
};

/// Beyond this many calls in progress, further ones are yielded without waiting for their results.
const MAX_PENDING: usize = 50_000;

/// The state of a reader of `ReadCallLogs` or [`read_log`](crate::read_log). It does no I/O. To resume
/// later, save its protobuf encoding together with the output.
#[derive(Clone, PartialEq, Message)]
pub struct Tail {
    #[prost(message, required, tag = "1")]
    cursor: Cursor,
    /// The calls that wait for their results, by id.
    #[prost(btree_map = "string, message", tag = "2")]
    pending: BTreeMap<String, v1::DetailedRecord>,
    /// The ids of the gaps and calls that were yielded and may come again, with a time for expiry.
    #[prost(btree_map = "string, uint64", tag = "3")]
    yielded: BTreeMap<String, u64>,
}

/// What is new in a response.
#[derive(Debug, Default)]
pub struct TailPage {
    /// The calls, roughly in the order in which nodes received them.
    pub records: Vec<v1::DetailedRecord>,
    /// The gaps.
    pub gaps: Vec<v1::CallGap>,
}

impl Tail {
    /// Starts with the batches that nodes received at `since_ms`.
    #[must_use]
    pub fn new(since_ms: u64) -> Self {
        Self {
            cursor: Cursor::new(since_ms),
            ..Self::default()
        }
    }

    /// The next request.
    #[must_use]
    pub fn request(&self) -> v1::ReadCallLogsRequest {
        self.cursor.request()
    }

    /// Moves past the response to [`request`](Self::request). A call that was recorded in advance is
    /// held back until its result arrives. After `max_wait` it is yielded as pending, and a later result
    /// becomes a gap.
    pub fn advance(
        &mut self,
        mut response: v1::ReadCallLogsResponse,
        max_wait: Duration,
    ) -> TailPage {
        self.cursor.advance(&mut response);
        let now_ms = self.cursor.read_until_ms;
        let mut page = TailPage::default();
        for report in response.reports {
            self.add(&report, &mut page);
            page.gaps.extend(report.gap);
        }
        let max_wait_ms = u64::try_from(max_wait.as_millis()).unwrap_or(u64::MAX);
        page.records
            .extend(self.take_pending(now_ms.saturating_sub(max_wait_ms)));
        for gap in response
            .gaps
            .into_iter()
            .chain(self.cursor.silent_reporters())
        {
            if self.yielded.insert(gap.id.clone(), now_ms).is_none() {
                page.gaps.push(gap);
            }
        }
        self.yielded
            .retain(|_, at_ms| now_ms.saturating_sub(*at_ms) < REMEMBER_MS);
        page
    }

    /// Yields the calls that began before `before_ms`, and still wait for their results.
    pub fn take_pending(&mut self, before_ms: u64) -> Vec<v1::DetailedRecord> {
        let mut records = Vec::new();
        self.pending.retain(|id, record| {
            let is_waiting = record
                .calls
                .as_ref()
                .is_some_and(|it| it.time_ms >= before_ms);
            if !is_waiting {
                self.yielded.insert(id.clone(), self.cursor.read_until_ms);
                records.push(std::mem::take(record));
            }
            is_waiting
        });
        records
    }

    fn add(&mut self, report: &v1::StoredReport, page: &mut TailPage) {
        let origin = Origin::new(&report.reporter, report.process, report.sequence);
        for (number, encoded) in (0..=u32::from(u16::MAX)).zip(&report.tokens) {
            let entry = v1::DetailedCalls::decode(encoded.as_slice()).unwrap_or_default();
            for (position, call) in (0..=u16::MAX).zip(entry.calls) {
                let id = origin.key(number, position, &call).id();
                let (call, details) = record::split(call);
                page.records.extend(self.pair(
                    &mut page.gaps,
                    v1::DetailedRecord {
                        id,
                        token: entry.token.clone(),
                        calls: Some(call),
                        reporter: report.reporter.clone(),
                        details,
                    },
                ));
            }
        }
    }

    /// Lets one of a call's two records pass. They can arrive in either order.
    fn pair(
        &mut self,
        gaps: &mut Vec<v1::CallGap>,
        record: v1::DetailedRecord,
    ) -> Option<v1::DetailedRecord> {
        if record.details.as_ref().is_none_or(|it| it.number == 0) {
            return Some(record);
        }
        if self.yielded.remove(&record.id).is_some() {
            if !record::is_pending(record.details.as_ref()) {
                gaps.push(v1::CallGap {
                    id: format!("late-{}", record.id),
                    time_ms: self.cursor.read_until_ms,
                    count: 0,
                    reporter: record.reporter,
                    cause: "a result arrived after its call had been listed as pending".to_owned(),
                });
            }
            return None;
        }
        if record::is_pending(record.details.as_ref()) && self.pending.len() < MAX_PENDING {
            self.pending.insert(record.id.clone(), record);
            return None;
        }
        if self.pending.remove(&record.id).is_none() {
            self.yielded
                .insert(record.id.clone(), self.cursor.read_until_ms);
        }
        Some(record)
    }
}
