//! How many records a node keeps, and how many can wait to be written.

use chancery_machine::Disk;
use serde::Deserialize;

/// The section `[records]` of a node's configuration. Every key has a default.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RecordLimits {
    /// A segment ends with the batch that exceeds this many bytes, 64 KiB to 1 GiB.
    pub segment_bytes: u64,
    /// A segment also ends after this many seconds, a minute to a week.
    pub segment_seconds: u64,
    /// The maximum number of bytes of all segments together, at least four segments and at most 16
    /// TiB. Beyond it the oldest segment is deleted. With `None`, the log grows with its disk.
    pub keep_bytes: Option<u64>,
    /// A segment is deleted this many seconds after it ended, an hour to ten years. Only the time
    /// counts in which the node ran, so that neither a wrong wall clock nor a pause makes records
    /// old.
    pub keep_seconds: u64,
    /// The maximum number of records that can wait to be written, 1024 to a million. Beyond them
    /// the cluster's `records_when_behind` decides. A record takes up to 3 KiB of memory, depending
    /// on the length of its names.
    pub waiting: u64,
    /// The maximum number of records that can be dropped before the file counts them, 1024 to a
    /// trillion, where the cluster's `records_when_behind` is `drop`. Once a full disk has cost
    /// that many, mints are refused there too. After a crash that many more may be missing.
    pub uncounted: u64,
    /// Whether closed segments are compressed, to a fifth or so. Of no use on a disk that does it itself.
    pub compress: bool,
}

impl Default for RecordLimits {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            segment_seconds: 86_400,
            keep_bytes: None,
            keep_seconds: 90 * 86_400,
            waiting: 65_536,
            uncounted: 16 << 20,
            compress: true,
        }
    }
}

/// A limit: its key, its value, the least and the greatest allowed value, and the allowed range in
/// words.
pub type Bound = (&'static str, u64, u64, u64, &'static str);

impl RecordLimits {
    /// The size limit of a log that has `used` bytes on `disk`. By default that is an eighth of the
    /// disk, which leaves room for the call log and for mirrors within half of it.
    #[must_use]
    pub fn size_limit(&self, disk: Disk, used: u64) -> u64 {
        self.keep_bytes.unwrap_or_else(|| disk.log_limit(8, used))
    }

    /// Each numeric setting with its key, current value and allowed range, for validation.
    pub fn bounds(&self) -> [Bound; 6] {
        [
            (
                "records.segment_bytes",
                self.segment_bytes,
                64 << 10,
                1 << 30,
                "65536 to 1073741824",
            ),
            (
                "records.segment_seconds",
                self.segment_seconds,
                60,
                604_800,
                "60 to 604800",
            ),
            (
                "records.keep_bytes",
                self.keep_bytes.unwrap_or(Disk::LEAST_LOG_BYTES),
                self.segment_bytes.saturating_mul(4),
                16 << 40,
                "at least four times `records.segment_bytes`, and at most 17592186044416",
            ),
            (
                "records.keep_seconds",
                self.keep_seconds,
                3_600,
                10 * 366 * 86_400,
                "3600 to 316224000",
            ),
            (
                "records.waiting",
                self.waiting,
                1_024,
                1 << 20,
                "1024 to 1048576",
            ),
            (
                "records.uncounted",
                self.uncounted,
                1_024,
                1 << 40,
                "1024 to 1099511627776",
            ),
        ]
    }
}
