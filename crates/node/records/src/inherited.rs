//! The issuance logs of other nodes. Each is an unchanged copy in `inherited/NODE`, within the
//! directory of the log of the node that keeps it.

use std::{
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use chancery_credential::NodeNumber;
use chancery_files::durable;
use serde::{Deserialize, Serialize};

use crate::{
    files,
    format::{compressed_path, segment_path},
    rollups::{self, RollupWriter},
    walk::segments,
};

pub(crate) const INHERITED: &str = "inherited";
const RECEIPT: &str = "handover.json";
const EXPIRED: &str = ".expired";

/// How the handover of a removed node's logs ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// Whether the copy has everything that the node had. Otherwise the receipt records a gap.
    pub complete: bool,
    /// The node logged nothing after this time, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The thumbprint of the node's peer key. If it has changed, the node was readmitted since.
    pub peer_key: String,
    /// Whether the node was a pool replica, which has no call log.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_pooled: bool,
}

/// A file of an issuance log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFile {
    /// An uncompressed segment.
    Segment(u64),
    /// A compressed segment.
    Compressed(u64),
    /// Hourly rollups.
    Rollup(u64),
    /// An empty file that says that retention has deleted an inherited log's segments up to this
    /// one. A removed node can no longer record that in its hash chain.
    Expired(u64),
}

impl LogFile {
    /// The files of the log in `directory`. Segments are in ascending order.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn list(directory: &Path) -> io::Result<Vec<Self>> {
        let segment = |number| match files::is_plain(directory, number) {
            true => Self::Segment(number),
            false => Self::Compressed(number),
        };
        // List segments first: a segment is deleted only after the rollups and the expiry marker
        // cover it.
        let mut all = Vec::from_iter(segments(directory)?.into_iter().map(segment));
        all.extend(rollups::numbers(directory)?.into_iter().map(Self::Rollup));
        all.extend(expired_through(directory)?.map(Self::Expired));
        Ok(all)
    }

    /// The file's path, for the log in `directory`.
    #[must_use]
    pub fn path(self, directory: &Path) -> PathBuf {
        match self {
            Self::Segment(number) => segment_path(directory, number),
            Self::Compressed(number) => compressed_path(directory, number),
            Self::Rollup(number) => rollups::path(directory, number),
            Self::Expired(number) => directory.join(format!("{number:020}{EXPIRED}")),
        }
    }
}

/// The directory for another node's log, within the directory of this node's log.
#[must_use]
pub fn inherited_directory(log: &Path, node: NodeNumber) -> PathBuf {
    log.join(INHERITED).join(node.0.to_string())
}

/// The nodes that have an [`inherited_directory`], in ascending order.
///
/// # Errors
/// The directory cannot be read.
pub fn inherited_nodes(log: &Path) -> io::Result<Vec<NodeNumber>> {
    let numbers = numbered(&log.join(INHERITED), "")?;
    Ok(numbers.into_iter().map(NodeNumber).collect())
}

/// A copy of another node's issuance log. It gets a [`Receipt`] when that node is removed.
#[derive(Debug, Clone)]
pub struct InheritedLog {
    /// The node that wrote the log.
    pub node: NodeNumber,
    /// Where its files are.
    pub directory: PathBuf,
}

impl InheritedLog {
    /// The log of `node` within `log`. It may not exist.
    #[must_use]
    pub fn of(log: &Path, node: NodeNumber) -> Self {
        let directory = inherited_directory(log, node);
        Self { node, directory }
    }

    /// The logs within `log` whose handover has ended, completely or with a gap.
    ///
    /// # Errors
    /// A directory or a receipt cannot be read.
    pub fn list(log: &Path) -> io::Result<Vec<(Self, Receipt)>> {
        let mut all = Vec::new();
        for node in inherited_nodes(log)? {
            let inherited = Self::of(log, node);
            all.extend(receipt(&inherited.directory)?.map(|receipt| (inherited, receipt)));
        }
        Ok(all)
    }

    /// The receipt that confirms that this departed node's logs have been copied, or `None` if the
    /// copy has not finished.
    ///
    /// # Errors
    /// The receipt cannot be read.
    pub fn receipt(&self) -> io::Result<Option<Receipt>> {
        receipt(&self.directory)
    }

    /// Writes the receipt, atomically and durably.
    ///
    /// # Errors
    /// An I/O error.
    pub fn write_receipt(&self, receipt: &Receipt) -> io::Result<()> {
        durable::create_private_directory(&self.directory)?;
        let staged = self.directory.join("handover.tmp");
        let (path, json) = (self.directory.join(RECEIPT), serde_json::to_vec(receipt)?);
        durable::replace(&path, &staged, durable::PRIVATE, |file| {
            file.write_all(&json)
        })
        .map(drop)
    }

    /// Deletes the receipt, which makes the copy a mirror again.
    ///
    /// # Errors
    /// An I/O error.
    pub fn remove_receipt(&self) -> io::Result<()> {
        durable::remove_if_present(&self.directory.join(RECEIPT))
    }

    /// The number of the newest segment and the size of its file, which grow with the copy.
    ///
    /// # Errors
    /// An I/O error.
    pub fn extent(&self) -> io::Result<(u64, u64)> {
        let Some(segment) = segments(&self.directory)?.pop_last() else {
            return Ok((0, 0));
        };
        Ok((segment, files::open(&self.directory, segment, 0)?.1))
    }

    /// Whether the inherited log has any segment files.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn has_segments(&self) -> io::Result<bool> {
        Ok(!segments(&self.directory)?.is_empty())
    }

    /// The last segment that retention has deleted.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn expired_through(&self) -> io::Result<Option<u64>> {
        expired_through(&self.directory)
    }

    /// Deletes the segments up to `through`, and keeps their hourly rollups.
    ///
    /// # Errors
    /// An I/O error.
    pub fn expire(&self, through: u64) -> io::Result<()> {
        let directory = &self.directory;
        let present = segments(directory)?;
        // A mirror gets its rollups from its node. Otherwise all segments are rolled up at once, so
        // that every copy gets the same rollup files.
        if self.receipt()?.is_some() {
            let mut rollup_writer = RollupWriter::after_files(directory, self.node)?;
            for segment in &present {
                rollup_writer.add(*segment)?;
            }
            rollup_writer.flush_through(present.last().copied().unwrap_or(0))?;
        }
        let previous = expired_through(directory)?.unwrap_or(0);
        let marker = |segment| LogFile::Expired(segment).path(directory);
        files::create_marker(&marker(previous))?;
        durable::rename(&marker(previous), &marker(through.max(previous)))?;
        (present.range(..=through)).try_for_each(|segment| files::remove(directory, *segment))
    }
}

/// The last segment of an inherited log that retention has deleted, from its marker file.
pub(crate) fn expired_through(directory: &Path) -> io::Result<Option<u64>> {
    Ok(numbered(directory, EXPIRED)?.pop())
}

/// The numbers of the entries that are named by a number and `suffix`, in ascending order.
pub(crate) fn numbered(directory: &Path, suffix: &str) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in durable::if_present(fs::read_dir(directory))?
        .into_iter()
        .flatten()
    {
        let name = entry?.file_name();
        let digits = name.to_str().and_then(|name| name.strip_suffix(suffix));
        let number = digits.and_then(|digits| digits.parse::<u64>().ok());
        numbers.extend(number.filter(|number| *number < u64::MAX));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Reads the handover receipt, if there is one. A damaged receipt counts as an incomplete handover.
fn receipt(directory: &Path) -> io::Result<Option<Receipt>> {
    let bytes = durable::if_present(fs::read(directory.join(RECEIPT)))?;
    Ok(bytes.map(|bytes| {
        serde_json::from_slice(&bytes).unwrap_or(Receipt {
            complete: false,
            time_ms: 0,
            peer_key: String::new(),
            is_pooled: false,
        })
    }))
}

/// Whether `directory` is a mirror, or an inherited log without a complete handover. What such a copy
/// lacks is a gap, not damage.
pub(crate) fn is_partial(directory: &Path) -> io::Result<bool> {
    let is_inherited = directory.parent().is_some_and(|it| it.ends_with(INHERITED));
    Ok(is_inherited && receipt(directory)?.is_none_or(|it| !it.complete))
}
