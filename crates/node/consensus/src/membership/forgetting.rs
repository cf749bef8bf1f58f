//! Frees what this process holds for departed nodes, so that its memory does not grow with the
//! number of pool replicas that have left.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use chancery_credential::NodeNumber;

use super::Members;
use crate::read_lease::ReadLeases;

const FORGET_EVERY: Duration = Duration::from_secs(10);

impl Members {
    /// Periodically frees what this process holds for departed nodes. Runs until the future is
    /// dropped.
    pub(crate) async fn forget_departed(self: Arc<Self>, leases: Arc<ReadLeases>) {
        loop {
            tokio::time::sleep(FORGET_EVERY).await;
            let peers = BTreeSet::from_iter(self.book.all().into_iter().map(|(node, _)| node));
            let is_peer = |node: &NodeNumber| peers.contains(node);
            self.dialer.retain(is_peer);
            leases.skew.retain(is_peer);
            leases.versions.retain(is_peer);
            leases.room.retain(is_peer);
            let on_record =
                BTreeSet::from_iter(self.published.state.read().nodes().map(|it| it.number));
            self.departures.retain(|node| on_record.contains(node));
            leases.enforcement.retain(|node| on_record.contains(node));
        }
    }
}
