//! A reader's positions in all nodes' call logs, and the batches that it has seen.
//!
//! A process numbers its batches consecutively, so a few ranges describe all that were seen, however
//! late a duplicate arrives.

use std::collections::BTreeMap;

use chancery_wire::v1;
use prost::Message;

pub(crate) const DAY_MS: u64 = 86_400_000;
/// A reporter whose last batch is open counts as lost after this time.
pub(crate) const SILENCE_MS: u64 = 15_000;
/// The ID prefix of a call log gap that is recorded because a reporter sent nothing for
/// `SILENCE_MS`.
pub(crate) const SILENT_PREFIX: &str = "silent-";
/// How long a process is remembered after its last batch: longer than nodes keep calls by default.
pub(crate) const REMEMBER_MS: u64 = 32 * DAY_MS;
const MAX_PROCESSES: usize = 100_000;
const MAX_RANGES: usize = 10_000;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Cursor {
    #[prost(uint64, tag = "1")]
    pub since_ms: u64,
    #[prost(uint64, tag = "2")]
    pub read_until_ms: u64,
    #[prost(btree_map = "uint64, message", tag = "3")]
    positions: BTreeMap<u64, v1::CallLogPosition>,
    /// By process id and reporter.
    #[prost(btree_map = "string, message", tag = "4")]
    processes: BTreeMap<String, Process>,
}

#[derive(Clone, PartialEq, Message)]
struct Process {
    /// The first and the last number of each range of batches.
    #[prost(btree_map = "uint64, uint64", tag = "1")]
    seen: BTreeMap<u64, u64>,
    #[prost(uint64, tag = "2")]
    received_ms: u64,
    /// Whether the batch with the highest number is open.
    #[prost(bool, tag = "3")]
    is_open: bool,
}

impl Process {
    /// Returns whether the report is new.
    fn add(&mut self, report: &v1::StoredReport) -> bool {
        let sequence = report.sequence;
        let first = match self.seen.range(..=sequence).next_back() {
            Some((_, last)) if *last >= sequence => return false,
            Some((first, last)) if *last + 1 == sequence => *first,
            _ => sequence,
        };
        if self
            .seen
            .last_key_value()
            .is_none_or(|(_, last)| *last < sequence)
        {
            self.is_open = report.is_open;
        }
        self.received_ms = self.received_ms.max(report.received_ms);
        let last = sequence
            .checked_add(1)
            .and_then(|next| self.seen.remove(&next));
        self.seen.insert(first, last.unwrap_or(sequence));
        if self.seen.len() > MAX_RANGES {
            self.seen.pop_first();
        }
        true
    }
}

impl Cursor {
    pub(crate) fn new(since_ms: u64) -> Self {
        Self {
            since_ms,
            ..Self::default()
        }
    }

    pub(crate) fn request(&self) -> v1::ReadCallLogsRequest {
        v1::ReadCallLogsRequest {
            since_ms: self.since_ms,
            positions: self.positions.values().cloned().collect(),
            ..Default::default()
        }
    }

    /// Limits the times to which logs that lack their position are rewound.
    pub(crate) fn limit_times(&mut self, latest_ms: u64) {
        for position in self.positions.values_mut() {
            position.received_ms = position.received_ms.min(latest_ms);
        }
    }

    /// Moves past a response, and removes from it the reports that were seen before.
    pub(crate) fn advance(&mut self, response: &mut v1::ReadCallLogsResponse) {
        self.positions
            .extend(response.positions.iter().map(|it| (it.node, it.clone())));
        response.reports.retain(|report| {
            let key = format!("{:016x} {}", report.process, report.reporter);
            self.processes.entry(key).or_default().add(report)
        });
        if response.read_until_ms != 0 {
            self.read_until_ms = response.read_until_ms;
        }
        let mut oldest_ms = self.read_until_ms.saturating_sub(REMEMBER_MS);
        if self.processes.len() > MAX_PROCESSES {
            let mut times = Vec::from_iter(self.processes.values().map(|it| it.received_ms));
            oldest_ms = oldest_ms.max(*times.select_nth_unstable(MAX_PROCESSES / 10).1);
        }
        self.processes.retain(|_, it| it.received_ms >= oldest_ms);
    }

    /// A gap for each reporter that has fallen silent. It disappears if the process reports again.
    pub(crate) fn silent_reporters(&self) -> impl Iterator<Item = v1::CallGap> {
        self.processes.iter().filter_map(move |(key, process)| {
            let time_ms = process.received_ms.saturating_add(SILENCE_MS);
            let (id, reporter) = key.split_once(' ')?;
            (process.is_open && time_ms <= self.read_until_ms).then(|| v1::CallGap {
                id: format!("{SILENT_PREFIX}{id}-{time_ms}"),
                time_ms,
                count: 0,
                reporter: reporter.to_owned(),
                cause: format!("{reporter} stopped reporting without shutting down"),
            })
        })
    }
}
