//! Activity reports that other nodes have not received yet.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use chancery_activity::Uses;
use chancery_credential::NodeNumber;
use chancery_wire::peer as pb;

use crate::{calls::CallReport, messages, unknown_keys::Callers};

/// The maximum number of rows of one report.
pub(crate) const ROWS: usize = 4_000;
/// The maximum number of reports from earlier rounds that stay queued for one peer. Older ones are
/// dropped, and the peer then fetches the whole activity table.
const KEPT: usize = 100;
const KEPT_ROWS: usize = 50_000;
const KEPT_CALL_ROWS: usize = 200_000;

type Queue = VecDeque<Arc<pb::ShareActivityRequest>>;

/// The activity reports that are not yet delivered, in one queue per peer.
#[derive(Default)]
pub(crate) struct Outbox {
    process: u64,
    number: u64,
    queues: BTreeMap<NodeNumber, Queue>,
}

impl Outbox {
    pub(crate) fn new(process: u64) -> Self {
        Self {
            process,
            ..Self::default()
        }
    }

    /// Queues activity reports for each of `peers`, or one empty report if there was no activity.
    /// Returns this process's ID and the sequence number of the last report.
    pub(crate) fn add(
        &mut self,
        uses: &[Uses],
        calls: &CallReport,
        unknown: &Callers,
        peers: &[NodeNumber],
    ) -> (u64, u64) {
        self.queues.retain(|peer, _| peers.contains(peer));
        for queue in self.queues.values_mut() {
            while is_too_long(queue) {
                queue.pop_front();
            }
        }
        let mut unknown = unknown.iter().map(messages::unknown_key);
        let calls = messages::calls(calls);
        let parts = uses.len().max(calls.len()).div_ceil(ROWS).max(1);
        let (mut uses, mut calls) = (uses.iter().map(messages::uses), calls.into_iter());
        for _ in 0..parts {
            self.number += 1;
            let report = Arc::new(pb::ShareActivityRequest {
                process: self.process,
                number: self.number,
                uses: uses.by_ref().take(ROWS).collect(),
                calls: calls.by_ref().take(ROWS).collect(),
                unknown_keys: unknown.by_ref().collect(),
                ..pb::ShareActivityRequest::default()
            });
            for peer in peers {
                let queue = self.queues.entry(*peer).or_default();
                queue.push_back(Arc::clone(&report));
            }
        }
        (self.process, self.number)
    }

    pub(crate) fn queues(&mut self) -> impl Iterator<Item = (&NodeNumber, &mut Queue)> {
        self.queues.iter_mut()
    }
}

fn is_too_long(queue: &Queue) -> bool {
    let uses: usize = queue.iter().map(|report| report.uses.len()).sum();
    let calls: usize = queue.iter().map(|report| report.calls.len()).sum();
    queue.len() > KEPT || uses > KEPT_ROWS || calls > KEPT_CALL_ROWS
}
