//! A file beside a data directory that records how far its node has applied the log. With it, an
//! older copy of the directory that an operator puts back is detected. Such a copy would undo later
//! revocations.

use std::path::PathBuf;

use crate::{Error, Marker, Result, durable, marker::Phase, sealed::Kind};

const EXTENSION: &str = "reached";
const KIND: Kind = Kind {
    name: b"RCHD",
    version: 1,
};

/// The file beside a data directory that records the index through which the node has applied the
/// log. A directory without this file is not checked.
#[derive(Clone, Debug)]
pub struct Reached {
    directory: PathBuf,
    marker: Marker,
}

impl Reached {
    pub(crate) const fn new(directory: PathBuf, marker: Marker) -> Self {
        Self { directory, marker }
    }

    fn path(&self) -> Option<PathBuf> {
        let mut name = self.directory.file_name()?.to_owned();
        name.push(".");
        name.push(EXTENSION);
        Some(self.directory.with_file_name(name))
    }

    /// Records durably that the node has applied the log through `index`.
    ///
    /// # Errors
    /// A disk I/O error.
    pub fn note(&self, index: u64) -> Result<()> {
        let Some(path) = self.path() else {
            return Ok(());
        };
        let mut content = self.marker.content(Phase::Member);
        content.extend_from_slice(&index.to_be_bytes());
        durable::replace_file(&path, &KIND.seal(&content))
    }

    /// Fails if the directory's data ends at `index`, but the node is known to have applied more.
    pub(crate) fn check(&self, index: u64) -> Result<()> {
        match self.read() {
            Some(reached) if reached > index => Err(Error::OlderCopy {
                path: self.directory.clone(),
                found: index,
                reached,
                mark: self.path().unwrap_or_default(),
            }),
            _ => Ok(()),
        }
    }

    /// The recorded index, if the file can be read and belongs to this node. This check is an
    /// additional safeguard on which nothing depends, so an unreadable file is ignored.
    fn read(&self) -> Option<u64> {
        let path = self.path()?;
        let sealed = durable::read_file(&path).ok().flatten()?;
        let content = KIND.unseal(&path, &sealed).ok()?;
        let (marker, index) = content.split_last_chunk::<8>()?;
        let (marker, _) = crate::marker::parse(marker)?;
        let is_ours = (marker.cluster, marker.node) == (self.marker.cluster, self.marker.node);
        is_ours.then(|| u64::from_be_bytes(*index))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_behind_the_recorded_applied_index_is_refused() {
        let home = tempfile::tempdir().unwrap();
        let marker = |node| Marker {
            cluster: [7; 16],
            node,
            incarnation: 1,
        };
        let reached = Reached::new(home.path().join("data"), marker(1));
        reached.check(0).unwrap();
        reached.note(90).unwrap();
        reached.check(90).unwrap();
        let refused = reached.check(89).unwrap_err();
        assert!(matches!(refused, Error::OlderCopy { .. }), "{refused}");
        // A file of another node, and one that the disk damaged, are ignored.
        let other = Reached::new(home.path().join("data"), marker(2));
        other.check(0).unwrap();
        std::fs::write(home.path().join("data.reached"), "x").unwrap();
        reached.check(0).unwrap();
    }
}
