//! Follows all nodes' call logs, and yields each call once.

use std::{collections::BTreeMap, time::Duration};

use chancery_wire::v1;
use prost::Message;

use crate::{
    cursor::{Cursor, REMEMBER_MS, SILENCE_MS},
    record::{self, Origin},
};

/// Beyond this many calls in progress, further ones are yielded without waiting for their results.
const MAX_PENDING: usize = 50_000;
/// The longest wait for a silent reporter. After an outage, all are silent until they reconnect, and
/// a gap that was yielded cannot be withdrawn.
const RECONNECT_MS: u64 = 120_000;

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
    /// How long the gap of each silent reporter has been held back, by its id.
    #[prost(btree_map = "string, uint64", tag = "4")]
    held_ms: BTreeMap<String, u64>,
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

    /// Prepares for a cluster that was restored at `restored_ms`. It may give a node's number to
    /// another node, whose log is then read from that time at the latest.
    pub fn follow_restore(&mut self, restored_ms: u64) {
        self.cursor.limit_times(restored_ms);
    }

    /// Moves past the response to [`request`](Self::request). A call that was recorded in advance is
    /// held back until its result arrives. After `max_wait` it is yielded as pending, and a later result
    /// becomes a gap. A silent reporter's gap is held back too, for at most two minutes.
    pub fn advance(
        &mut self,
        mut response: v1::ReadCallLogsResponse,
        max_wait: Duration,
    ) -> TailPage {
        let before_ms = self.cursor.read_until_ms;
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
        // In a longer pause between two reads, the cluster may have been down.
        let elapsed_ms = now_ms.saturating_sub(before_ms).min(SILENCE_MS);
        let earlier = std::mem::take(&mut self.held_ms);
        for gap in self.cursor.silent_reporters() {
            let held_ms = earlier
                .get(&gap.id)
                .map_or(0, |it| it.saturating_add(elapsed_ms));
            if held_ms >= max_wait_ms.min(RECONNECT_MS) || self.yielded.contains_key(&gap.id) {
                response.gaps.push(gap);
            } else {
                self.held_ms.insert(gap.id, held_ms);
            }
        }
        page.gaps.extend(self.only_new(response.gaps));
        self.yielded
            .retain(|_, at_ms| now_ms.saturating_sub(*at_ms) < REMEMBER_MS);
        page
    }

    /// Yields the gaps that are held back, for a reader that stops at the end of the logs.
    pub fn take_gaps(&mut self) -> Vec<v1::CallGap> {
        let gaps = self.cursor.silent_reporters().collect();
        self.only_new(gaps)
    }

    fn only_new(&mut self, mut gaps: Vec<v1::CallGap>) -> Vec<v1::CallGap> {
        let now_ms = self.cursor.read_until_ms;
        gaps.retain(|gap| {
            // An id that contains a node's number can recur after a restore.
            let seen_ms = self.yielded.insert(gap.id.clone(), now_ms.max(gap.time_ms));
            seen_ms.is_none_or(|seen_ms| seen_ms < gap.time_ms)
        });
        gaps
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
            // Only entries that decode are stored.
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
