//! openraft's own tests of a log store and a state machine, on the real ones.

use std::sync::Arc;

use chancery_credential::{ClusterId, NodeNumber};
use chancery_revocation::View;
use chancery_storage::DataDirectory;
use openraft::{
    StorageError,
    testing::log::{StoreBuilder, Suite},
};
use tempfile::TempDir;

use crate::{
    SystemClocks, election_backoff::ElectionBackoff, history::HistoryBounds, log_store::LogStore,
    options::DirectoryIdentity, published::Published, raft::Types, release::pair,
    state_machine::StateMachine,
};

pub(crate) struct OnDisk;

impl StoreBuilder<Types, LogStore, StateMachine, TempDir> for OnDisk {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<Types>> {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("data");
        let cluster_id = ClusterId {
            generation: 1,
            random: 7,
        };
        let identity = DirectoryIdentity {
            cluster_id,
            node: NodeNumber(1),
            incarnation: 1,
        };
        identity.create_directory(&path).unwrap();
        let directory = DataDirectory::open(&path, &identity.marker()).unwrap();
        let (log, state) = directory.open_stores().unwrap();
        let view = Arc::new(View::new(cluster_id));
        let published = Arc::new(Published::new(view, Vec::new(), 16));
        let (hold, _released) = pair();
        // The suite applies entries that are not in the log, and purges entries that were never
        // applied.
        let machine = StateMachine::new(
            published,
            state,
            None,
            cluster_id,
            0,
            HistoryBounds::default(),
            hold.clone(),
        )
        .unwrap();
        Ok((
            home,
            LogStore::new(
                log,
                None,
                Arc::default(),
                ElectionBackoff::new(Arc::new(SystemClocks)),
                hold,
            ),
            machine,
        ))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_stores_pass_openrafts_storage_suite() {
    Suite::test_all(OnDisk).await.unwrap();
}
