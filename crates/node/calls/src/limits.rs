//! The call log's retention and quota.

use chancery_machine::Disk;
use serde::Deserialize;

/// The section `[calls]` of a node's configuration. Every key has a default.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct CallLimits {
    /// The maximum size of the log, which also never exceeds a quarter of its disk. Beyond it, the
    /// oldest segment is deleted. With `None`, the log grows with its disk.
    pub keep_bytes: Option<u64>,
    /// A segment is deleted this long after its last batch arrived.
    pub keep_seconds: u64,
    /// The rate at which this node accepts reports from one principal.
    pub reporter_bytes_per_second: u64,
}

impl Default for CallLimits {
    fn default() -> Self {
        Self {
            keep_bytes: None,
            keep_seconds: 30 * 86_400,
            reporter_bytes_per_second: 8 << 20,
        }
    }
}

impl CallLimits {
    /// Each limit's key, value, minimum, maximum, and allowed range in words.
    #[must_use]
    pub fn bounds(&self) -> [(&'static str, u64, u64, u64, &'static str); 3] {
        [
            (
                "calls.keep_bytes",
                self.keep_bytes.unwrap_or(Disk::LEAST_LOG_BYTES),
                1 << 20,
                1 << 40,
                "1048576 to 1099511627776",
            ),
            (
                "calls.keep_seconds",
                self.keep_seconds,
                3_600,
                10 * 366 * 86_400,
                "3600 to 316224000",
            ),
            (
                "calls.reporter_bytes_per_second",
                self.reporter_bytes_per_second,
                8 << 10,
                1 << 30,
                "8192 to 1073741824",
            ),
        ]
    }
}
