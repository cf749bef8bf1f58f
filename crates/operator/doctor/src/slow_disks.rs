//! Finds slow disks, and advises a leadership transfer only where it helps.

use chancery_client::v1::{StatusResponse, node::Standing};

use crate::{examination::NodeReport, finding::Finding};

/// The mean Raft log sync time, in seconds, above which a disk is reported as slow.
const SLOW_SYNC_S: f64 = 0.05;

pub(crate) fn finding(node: &NodeReport, all: &[NodeReport]) -> Option<Finding> {
    let ms = sync_seconds(node).filter(|it| *it > SLOW_SYNC_S)? * 1_000.0;
    let status = node.status.as_ref()?;
    let mut next = "move the node's data directory to a dedicated or faster disk".to_owned();
    if status.leader == status.node
        && let Some(successor) = faster_leader(status, all)
    {
        next += &format!(
            ". Until then, run `chancery node transfer {successor}` to make a voter with a fast \
             disk the leader"
        );
    }
    let what = format!("a write to the Raft log takes {ms:.0} ms on average");
    Some(Finding::warning(Some(node.name()), what, next))
}

fn sync_seconds(node: &NodeReport) -> Option<f64> {
    // A node that has not written lately reports only the mean since its start.
    let recent = node.metrics.get("chancery_log_sync_recent_seconds");
    recent.or_else(|| node.metrics.mean("chancery_log_sync_seconds"))
}

/// The voter with the fastest disk, if a majority has fast disks. Otherwise every commit waits for
/// a slow disk, whichever node leads.
fn faster_leader(leader: &StatusResponse, all: &[NodeReport]) -> Option<u64> {
    let voters = (leader.nodes.iter()).filter(|it| it.standing() == Standing::Voter);
    let fast = voters.clone().filter_map(|voter| {
        let serves = |status: &StatusResponse| status.node == voter.number && status.fresh;
        let report = all
            .iter()
            .find(|it| it.status.as_ref().is_some_and(serves))?;
        Some((
            voter.number,
            sync_seconds(report).filter(|it| *it <= SLOW_SYNC_S)?,
        ))
    });
    let (fastest, _) = fast.clone().min_by(|a, b| a.1.total_cmp(&b.1))?;
    (fast.count() * 2 > voters.count()).then_some(fastest)
}
