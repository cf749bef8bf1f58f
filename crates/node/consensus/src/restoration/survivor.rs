//! Reads the disk of a stopped node whose cluster has permanently lost its majority.

use std::{io, path::Path};

use chancery_authority::State;
use chancery_credential::{NodeNumber, Revision};
use chancery_storage::ReadOnlyStores;

use super::Restoration;
use crate::{
    error::StartError,
    migration::{open_stopped, unapplied},
    options::DirectoryIdentity,
    state_machine::{Loaded, load, next_chunk},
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
        let (identity, stores) = open_stopped(path)?;
        let Loaded { state, .. } = load(stores.rows(), stores.applied(), identity.cluster_id)?;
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
        unapplied(&self.stores).try_for_each(|entry| restoration.inherited.replay.follow(&entry?))
    }
}
