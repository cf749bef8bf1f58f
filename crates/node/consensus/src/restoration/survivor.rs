//! Reads the disk of a stopped node whose cluster has permanently lost its majority.

use std::{io, path::Path};

use chancery_authority::{Stamped, State};
use chancery_credential::{NodeNumber, Revision};
use chancery_storage::ReadOnlyStores;
use openraft::{EntryPayload, entry::RaftEntry as _};

use super::Restoration;
use crate::{
    codec::{decode_entry, decode_stamped},
    error::StartError,
    history,
    options::DirectoryIdentity,
    peers::limits::MAX_APPEND_BYTES,
    raft::Entry,
    state_machine::{Loaded, history_entry, load, next_chunk},
};

/// The surviving node of a cluster that is being recovered, with its data directory open for
/// reading.
pub struct Survivor {
    identity: DirectoryIdentity,
    state: State,
    stores: ReadOnlyStores,
}

impl Survivor {
    /// Opens the data directory of a stopped node, and changes nothing in it.
    ///
    /// # Errors
    /// The node is running, there is no data directory, or it is damaged.
    pub fn open(path: &Path) -> Result<Self, StartError> {
        let identity = DirectoryIdentity::of_directory(path)?.ok_or_else(|| {
            chancery_storage::Error::NotAMember {
                path: path.to_owned(),
            }
        })?;
        let stores = ReadOnlyStores::open(path, &identity.marker())?;
        let Loaded { state, .. } = load(stores.rows(), stores.applied(), identity.lineage)?;
        Ok(Self {
            identity,
            state,
            stores,
        })
    }

    /// The node's cluster ID and node number before the recovery.
    #[must_use]
    pub const fn identity(&self) -> DirectoryIdentity {
        self.identity
    }

    /// The replicated state that the surviving node had applied.
    #[must_use]
    pub const fn state(&self) -> &State {
        &self.state
    }

    /// The last revision on the surviving node's disk, including log entries that it never applied.
    #[must_use]
    pub fn last(&self) -> Revision {
        Revision(
            self.stores
                .last_index()
                .max(Some(self.state.revision().0))
                .unwrap_or(0),
        )
    }

    /// The voters of the survivor's cluster, except those that were revoked or are being removed.
    #[must_use]
    pub fn voters(&self) -> Vec<NodeNumber> {
        let voting = self
            .state
            .nodes()
            .filter(|node| node.votes && node.stands());
        voting.map(|node| node.number).collect()
    }

    /// The number and peer address of each other active permanent node in the survivor's cluster.
    pub fn others(&self) -> impl Iterator<Item = (NodeNumber, &str)> {
        let own = self.identity.node;
        let others =
            (self.state.permanent_nodes()).filter(move |it| it.number != own && it.stands());
        others.map(|node| (node.number, node.peer_address.as_str()))
    }

    /// Copies everything on the disk into `restoration`. That includes log entries that this node
    /// did not know to be committed, because a client may have been told that they were.
    ///
    /// # Errors
    /// A disk I/O error, or an entry that this build cannot read.
    pub fn hand_over(&self, restoration: &mut Restoration) -> io::Result<()> {
        let mut rows = self.stores.rows();
        loop {
            let chunk = next_chunk(&mut rows)?;
            if chunk.is_empty() {
                break;
            }
            restoration.add(chunk)?;
        }
        let mut next = self.stores.applied().map_or(0, |applied| applied.index + 1);
        let end = self.stores.last_index().map_or(0, |last| last + 1);
        while next < end {
            for (_, entry) in self.stores.entries(next..end, MAX_APPEND_BYTES)? {
                let entry = decode_entry(entry)?;
                next = entry.index() + 1;
                restoration.follow(entry)?;
            }
        }
        Ok(())
    }
}

impl Restoration {
    fn follow(&mut self, entry: Entry) -> io::Result<()> {
        let (inherited, revision) = (&mut self.inherited, Revision(entry.index()));
        let EntryPayload::Normal(command) = entry.payload else {
            inherited.state.advance(revision);
            return Ok(());
        };
        let stamped: Stamped = decode_stamped(command.0)?;
        let named = history::named(&inherited.state, &stamped);
        let applied = inherited.state.apply(revision, &stamped);
        let entry = history_entry(&inherited.state, revision, stamped, named, &applied);
        inherited.entries.extend(entry);
        Ok(())
    }
}
