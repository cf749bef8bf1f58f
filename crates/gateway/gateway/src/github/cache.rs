//! The node IDs that one connection has recently resolved.

use std::{collections::HashMap, time::Duration};

use chancery_connection::Authority;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Node;

/// How long an object can count as part of its old repository after a rename or a transfer.
const LIFETIME: Duration = Duration::from_secs(60);
const CAPACITY: usize = 4096;

#[derive(Default)]
pub(crate) struct NodeCache(Mutex<HashMap<(Authority, String), (Node, Instant)>>);

impl NodeCache {
    pub(super) fn get(&self, server: &Authority, id: &str) -> Option<Node> {
        let entries = self.0.lock();
        let (node, resolved_at) = entries.get(&(server.clone(), id.to_owned()))?;
        (resolved_at.elapsed() < LIFETIME).then(|| node.clone())
    }

    /// Branches are not cached, because one could be renamed to `main`.
    pub(super) fn insert(&self, server: &Authority, id: &str, node: &Node) {
        if node.branch.is_some() {
            return;
        }
        let mut entries = self.0.lock();
        if entries.len() >= CAPACITY {
            entries.clear();
        }
        entries.insert(
            (server.clone(), id.to_owned()),
            (node.clone(), Instant::now()),
        );
    }
}
