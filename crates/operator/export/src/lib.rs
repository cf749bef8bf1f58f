//! `chancery export`: copies calls, mints and the audit log to the user's own storage (decision 0074).
//!
//! ```text
//! source (nodes or archives) ─► readers ─► output ─► spool ─► commit ─► directory or bucket
//! ```
//!
//! A commit saves the readers' positions and the names of the finished files in one atomic write.
//! Files are published only after that, and again after a crash, so each record appears once.

#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

mod destination;
mod exporter;
mod heartbeat;
mod output;
mod readers;
mod source;
mod state;
mod status;
mod tables;

use std::{
    path::{self, Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

pub use destination::Destination;
pub use exporter::run;
pub use heartbeat::{retire, send_heartbeats};
pub use source::{Archives, Source};
pub use status::Status;

const DAY_MS: u64 = 86_400_000;

/// A log that can be exported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Log {
    /// The call log.
    Calls,
    /// The issuance log.
    Mints,
    /// The audit log.
    Audit,
}

impl Log {
    const fn name(self) -> &'static str {
        match self {
            Self::Calls => "calls",
            Self::Mints => "mints",
            Self::Audit => "audit",
        }
    }
}

/// The format of exported files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// One JSON object on each line.
    JsonLines,
    /// Apache Parquet, compressed with Zstandard.
    Parquet,
}

impl Format {
    const fn name(self) -> &'static str {
        match self {
            Self::JsonLines => "jsonl",
            Self::Parquet => "parquet",
        }
    }
}

/// What to export, and where to.
#[derive(Debug, Clone)]
pub struct Options {
    /// Where the records go.
    pub destination: Destination,
    /// The format of files. Standard output always gets JSON lines.
    pub format: Format,
    /// The directory for the saved position and unpublished files. Only standard output works
    /// without one.
    pub state: Option<PathBuf>,
    /// The logs to export.
    pub logs: Vec<Log>,
    /// Where a new export starts, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// How often files are published and the position is saved.
    pub interval: Duration,
    /// How long a call that was recorded in advance waits for its result.
    pub result_timeout: Duration,
    /// Whether to return at the end of the logs.
    pub once: bool,
    /// Whether to continue from a position that was saved for another destination or format.
    pub migrate: bool,
}

impl Options {
    /// Identifies the format and the destination. A directory that contains its state can be moved.
    fn target(&self) -> String {
        let absolute =
            |it: &Path| PathBuf::from_iter(path::absolute(it).unwrap_or_default().components());
        let state = self.state.as_deref().map(absolute).unwrap_or_default();
        let place = match &self.destination {
            Destination::Directory(it) if state.parent() == Some(absolute(it).as_path()) => {
                "the directory that contains the state".to_owned()
            }
            Destination::Directory(it) => absolute(it).display().to_string(),
            other => other.to_string().trim_end_matches('/').to_owned(),
        };
        format!("{} to {place}", self.format.name())
    }
}

fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.unwrap_or_default().as_millis() as u64
}
