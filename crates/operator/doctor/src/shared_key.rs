//! Produces a note if restarting all nodes at once could lose the cluster's shared ES256 key.

use chancery_client::v1::node::Standing;

use crate::examination::NodeReport;

/// The gauge that says whether a node has the shared signing keys encrypted on disk. Only nodes
/// that use a shared key report it.
pub(crate) const SEALED: &str = "chancery_shared_keys_sealed";

/// Returns a note that restarting all nodes can lose the shared ES256 key. `None` if the cluster
/// has no ES256 clients. Also `None` if most voters have the key on disk, because any quorum after
/// a restart then includes one of them.
pub(crate) fn restart_note(nodes: &[NodeReport]) -> Option<String> {
    let is_voter = |node: &&NodeReport| {
        let status = node.status.as_ref();
        let own = status.and_then(|it| it.nodes.iter().find(|node| node.number == it.node));
        own.is_some_and(|own| own.standing() == Standing::Voter)
    };
    let voters = Vec::from_iter(nodes.iter().filter(is_voter));
    let unsealed = (voters.iter()).filter(|node| node.metrics.get(SEALED) == Some(0.0));
    let unsealed = Vec::from_iter(unsealed.map(|node| node.name()));
    let is_in_use = (nodes.iter()).any(|it| it.metrics.get("chancery_es256_in_use") == Some(1.0));
    (is_in_use && !unsealed.is_empty() && 2 * unsealed.len() >= voters.len()).then(|| {
        format!(
            "a restart of all nodes at once can lose the ES256 signing key, because it is not \
             stored on {}. Services that cache the JWKS would then refuse new tokens until they \
             fetch it again. To keep the key, set `sealing_key` in each voter's `node.toml`",
            unsealed.join(", ")
        )
    })
}
