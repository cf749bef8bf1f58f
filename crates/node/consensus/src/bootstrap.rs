//! Creating a cluster: node 1 becomes its only voter, and the bootstrap command, which holds the
//! cluster ID, is the first command of the log.

use std::{collections::BTreeMap, time::Duration};

use chancery_authority::{Actor, Bootstrap, Command, Evidence, RequestId};
use chancery_credential::{NodeNumber, Revision};
use openraft::errors::{InitializeError, RaftError};

use crate::{
    consensus::Consensus,
    error::BootstrapError,
    outcome::{Outcome, Proposal},
    peer_record::PeerRecord,
};

/// The number of the node that creates the cluster.
const FIRST: NodeNumber = NodeNumber(1);

impl Consensus {
    /// Creates the cluster on this node, which must be node 1 with an empty log. A call that was
    /// interrupted can be repeated.
    ///
    /// # Errors
    /// [`BootstrapError`].
    pub async fn bootstrap(
        &self,
        bootstrap: Bootstrap,
        request: RequestId,
        within: Duration,
    ) -> Result<Outcome, BootstrapError> {
        let refused = |why: String| Err(BootstrapError::NotHere(why));
        if self.node() != FIRST {
            return refused(format!(
                "this is node {}, and only node 1 can create a cluster",
                self.node()
            ));
        }
        if bootstrap.cluster_id != self.view().cluster_id() {
            return refused(format!(
                "this node's data directory has cluster ID {}, but the new cluster has ID {}",
                self.view().cluster_id(),
                bootstrap.cluster_id
            ));
        }
        if bootstrap.node.peer_key.spki() != self.peer_public_key() {
            return refused(
                "the peer key in the bootstrap command is not this node's peer key".into(),
            );
        }
        self.initialize(&bootstrap).await?;
        let proposal = Proposal {
            command: Command::Bootstrap(bootstrap),
            actor: Actor::Bootstrap,
            evidence: Evidence::Nothing,
            authorised_at: Revision(0),
            reason: "birth".into(),
            request,
            retried: false,
            awaited: false,
            is_from_files: false,
        };
        Ok(self.propose(proposal, within).await?)
    }

    async fn initialize(&self, bootstrap: &Bootstrap) -> Result<(), BootstrapError> {
        let record = PeerRecord {
            name: bootstrap.node.name.clone(),
            peer_address: bootstrap.node.peer_address.clone(),
            api_address: bootstrap.node.api_address.clone(),
            peer_public_key: bootstrap.node.peer_key.spki().to_vec(),
        };
        match self
            .raft()
            .initialize(BTreeMap::from([(FIRST.0, record)]))
            .await
        {
            Ok(()) => Ok(()),
            // Raft was initialised before. If a call was interrupted, the command completes it
            // now; if the cluster exists already, the command is rejected.
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(BootstrapError::NotHere(error.to_string())),
        }
    }
}
