//! Decides whether a node that is being removed may leave the membership.

use chancery_authority::NodeRecord;
use chancery_server_replica::removals::Handovers;
use chancery_wire::peer::HandoverReceipt;
use futures::future::{BoxFuture, join_all};

use super::{Handover, key_of};

/// A voter's progress in copying the logs of a node that is being removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Voter {
    Done,
    Copying,
    Unreachable,
    Failed(String),
}

impl Handovers for Handover {
    fn may_leave<'a>(&'a self, record: &'a NodeRecord) -> BoxFuture<'a, Result<bool, String>> {
        Box::pin(self.is_copied(record))
    }

    fn note_departure<'a>(&'a self, record: &'a NodeRecord) -> BoxFuture<'a, ()> {
        Box::pin(self.record_gap_unless_copied(record))
    }
}

impl Handover {
    /// Whether a departing node may leave: enough voters have copied its logs, or they cannot be
    /// copied because it is revoked or is no longer a member.
    ///
    /// # Errors
    /// Why too few voters can store a copy.
    async fn is_copied(&self, record: &NodeRecord) -> Result<bool, String> {
        let nodes = self.nodes();
        // The files of a revoked node are not trusted.
        let is_source = nodes
            .members
            .iter()
            .any(|member| member.number == record.number);
        if !is_source {
            return Ok(true);
        }
        let key = key_of(record);
        // A pool replica deletes its logs once this check finds that the voters have copied them.
        // So a replica that checks its own logs accepts only the receipt that it issued itself,
        // identified by its timestamp. Another receipt might only record that the logs were lost.
        let own_ms = self.own_receipt.lock().as_ref().map(|it| it.time_ms);
        let is_copy = |it: &HandoverReceipt| {
            it.peer_key == key
                && (record.number != self.store.own
                    || !record.is_pooled()
                    || own_ms == Some(it.time_ms))
        };
        let asking = Vec::from_iter(
            nodes
                .voters
                .iter()
                .map(|voter| self.status_of(*voter, record.number)),
        );
        let statuses = join_all(asking).await.into_iter().zip(&nodes.voters);
        let voters = statuses.map(|(status, voter)| match status {
            Ok(it) if it.receipts.iter().any(is_copy) => Voter::Done,
            // A pool replica's removal needs only a majority of the voters to have copied its logs.
            // Removals do not wait for unreachable voters, so count a voter that is still copying
            // as unreachable. It later gets the logs from the other voters.
            Ok(it) if it.failure.is_empty() && record.is_pooled() => Voter::Unreachable,
            Ok(it) if it.failure.is_empty() => Voter::Copying,
            Ok(it) => Voter::Failed(format!("node {voter}: {}", it.failure)),
            Err(_) => Voter::Unreachable,
        });
        has_enough_copies(&Vec::from_iter(voters))
    }

    /// Records that a departed node's logs are missing, unless this node or a reachable voter has
    /// its handover receipt.
    async fn record_gap_unless_copied(&self, record: &NodeRecord) {
        if self.receipt_of(record).is_some() {
            return;
        }
        let (key, voters) = (key_of(record), self.nodes().voters);
        let asking = Vec::from_iter(
            voters
                .iter()
                .map(|voter| self.status_of(*voter, record.number)),
        );
        let statuses = join_all(asking).await;
        let has_receipt = (statuses.iter().flatten()).any(|status| {
            status
                .receipts
                .iter()
                .any(|receipt| receipt.peer_key == key)
        });
        if !has_receipt {
            self.record_gap(record).await;
        }
    }
}

/// Whether enough voters have copied a departing node's logs: none is still copying, and a majority
/// has finished.
pub(super) fn has_enough_copies(voters: &[Voter]) -> Result<bool, String> {
    let count = |state: Voter| voters.iter().filter(|it| **it == state).count();
    let needed = voters.len() / 2 + 1;
    let failures = Vec::from_iter(voters.iter().filter_map(|voter| match voter {
        Voter::Failed(why) => Some(why.as_str()),
        _ => None,
    }));
    match (count(Voter::Copying), count(Voter::Done) >= needed) {
        (0, false) if !failures.is_empty() => Err(failures.join("; ")),
        (copying, is_enough) => Ok(copying == 0 && is_enough),
    }
}
