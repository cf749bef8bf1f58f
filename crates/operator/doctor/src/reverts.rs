//! Finds nodes that were reverted to a snapshot while services kept running.

use crate::{examination::NodeReport, finding::Finding};

pub(crate) fn finding(node: &NodeReport) -> Option<Finding> {
    let ahead = node.metrics.by_label("chancery_service_ahead");
    let mut services = Vec::from_iter(ahead.filter(|it| it.1 > 0.0).map(|it| it.0));
    services.sort_unstable();
    let what = format!(
        "the node was probably reverted to a snapshot, and has lost changes: it refuses to update \
         these services, which have seen later revisions: {}",
        services.join(", ")
    );
    let next = "stop all nodes, run `chancery recover` on one, and repeat the lost suspensions. If \
                nothing was reverted, the service sent a false revision: see \
                docs/operations/recover.md";
    (!services.is_empty()).then(|| Finding::fault(Some(node.name()), what, next))
}
