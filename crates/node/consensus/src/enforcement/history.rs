//! Counts a node's report only if the node is on the leader's history.
//!
//! When the voters' disks are reverted to an earlier state, the cluster assigns the lost revisions
//! again, perhaps even in the same Raft terms. A node that was not reverted then reports revisions
//! whose changes it never applied. So a report carries a fingerprint of the node's state, which the
//! leader compares with its own at that revision.

use std::{sync::Arc, time::Duration};

use chancery_credential::{NodeNumber, Revision};
use chancery_wire::peer as pb;

use super::{Enforcer, Report};
use crate::status::metrics_of;

/// How long a report may wait for this node to apply the revision that it names.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(2);

/// A report that has not been compared with this node's history.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReceivedReport {
    pub(crate) from: NodeNumber,
    pub(crate) report: Report,
    /// Absent if the sender runs the previous release.
    pub(crate) fingerprint: Option<u64>,
}

/// How the history of a report's sender relates to this node's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum History {
    Same,
    Other,
    /// This node has not applied the reported revision yet, or no longer has its digest.
    Unknown,
}

impl Enforcer {
    /// Encodes a report of this process, with the fingerprint of its state.
    pub(crate) fn encode(&self, report: Report) -> pb::Report {
        pb::Report {
            fingerprint: self.published.marks.fingerprint_at(report.applied),
            ..report.wire()
        }
    }

    pub(crate) fn history_of(&self, received: ReceivedReport) -> History {
        let Report {
            process, applied, ..
        } = received.report;
        if self.ahead.lock().get(&received.from) == Some(&process.incarnation) {
            return History::Other;
        }
        if applied > self.published.revision() {
            return History::Unknown;
        }
        // Revision 0 also stands for a state to which nothing has been applied.
        let Some(theirs) = received.fingerprint.filter(|_| applied > Revision(0)) else {
            return History::Same;
        };
        match self.published.marks.fingerprint_at(applied) {
            Some(own) if own == theirs => History::Same,
            Some(_) => History::Other,
            None => History::Unknown,
        }
    }

    /// The part of a report that can be trusted now. Without proof of a shared history, that is
    /// only which process runs.
    pub(crate) fn trusted_part(&self, received: ReceivedReport) -> Report {
        match self.history_of(received) {
            History::Same => received.report,
            History::Other | History::Unknown => Report {
                process: received.report.process,
                applied: Revision(0),
                verifiers: None,
                gateways: None,
            },
        }
    }

    /// Records a peer's report. A follower may apply an entry before the leader does, so a report of
    /// a later revision is counted when this node has caught up.
    pub(crate) fn receive(self: &Arc<Self>, received: ReceivedReport) {
        let is_early = received.report.applied > self.published.revision();
        self.record_report(received.from, self.trusted_part(received));
        if is_early {
            let this = self.clone();
            tokio::spawn(async move {
                let applied = received.report.applied;
                if this.published.reach(applied, CATCH_UP_WITHIN).await {
                    this.record_report(received.from, this.trusted_part(received));
                }
            });
        }
    }

    /// Checks that a node has applied no more than this leader's log contains. `read_index` must
    /// have been confirmed by a quorum after the report arrived. A node that fails is remembered,
    /// because the log soon catches up.
    pub(crate) fn is_ahead_of_log(&self, received: ReceivedReport, read_index: Revision) -> bool {
        let applied = received.report.applied;
        let is_ahead =
            applied > read_index && Some(applied.0) > metrics_of(&self.raft).last_log_index;
        if is_ahead {
            let incarnation = received.report.process.incarnation;
            self.ahead.lock().insert(received.from, incarnation);
        }
        is_ahead
    }
}
