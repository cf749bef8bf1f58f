//! GitHub's node IDs that one connection has recently resolved.

use std::{collections::HashMap, time::Duration};

use chancery_connection::Authority;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::Instant;

/// How long an object can count as part of its old repository after a rename or a transfer.
const LIFETIME: Duration = Duration::from_secs(60);
const CAPACITY: usize = 4096;

/// Where an object of GitHub is.
#[derive(Clone)]
pub(crate) struct Node {
    /// `OWNER/NAME` in lower case.
    pub(crate) repo: String,
    /// Set if the object is a branch.
    pub(crate) branch: Option<String>,
}

impl Node {
    pub(crate) fn of(node: &Value) -> Option<Self> {
        let text = |pointer: &str| node.pointer(pointer).and_then(Value::as_str);
        let repo = text("/nameWithOwner").or(text("/repository/nameWithOwner"))?;
        let full_name = ["/prefix", "/name"]
            .map(|it| text(it).unwrap_or_default())
            .concat();
        Some(Self {
            repo: repo.to_ascii_lowercase(),
            branch: full_name.strip_prefix("refs/heads/").map(str::to_owned),
        })
    }
}

#[derive(Default)]
pub(crate) struct NodeCache(Mutex<HashMap<(Authority, String), (Node, Instant)>>);

impl NodeCache {
    pub(crate) fn get(&self, server: &Authority, id: &str) -> Option<Node> {
        let entries = self.0.lock();
        let (node, resolved_at) = entries.get(&(server.clone(), id.to_owned()))?;
        (resolved_at.elapsed() < LIFETIME).then(|| node.clone())
    }

    /// Branches are not cached, because one could be renamed to `main`.
    pub(crate) fn insert(&self, server: &Authority, id: &str, node: &Node) {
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
