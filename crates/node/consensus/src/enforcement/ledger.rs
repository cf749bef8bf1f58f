//! The leader's ledger of read leases for one term: which processes may still serve on which lease,
//! and which revision each node has applied. Pure: time is an argument.
//!
//! ```text
//!  lease recorded ──► read index taken ──► lease given    so a lease that is in no copy of the
//!  R applied here ──► rows copied                         rows has a read index of R or later
//!
//!  R waits for each copied row until the node has reported R, or the lease has expired
//! ```
//!
//! A lease of an earlier term was confirmed by a quorum, and at least one voter of that quorum then
//! elected this leader. So it was requested before this term, and none of them is valid once the
//! lease expiry W has passed since the ledger began. Only nodes of the applied state can hold one,
//! so the ledger begins with one row for each node. These rows name no process: a report of the
//! node's running process is enough, because its earlier processes have ended.

use std::{collections::BTreeMap, time::Duration};

use chancery_credential::{KeyThumbprint, NodeNumber, Revision};
use chancery_revocation::BootTime;

use super::{
    applied_times::AppliedTimes,
    leases::{Leases, PendingLease},
    process::Process,
};

/// A node process's progress report to the leader: the revisions that it and its verifiers have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) process: Process,
    /// The latest revision that the process has applied and published.
    pub(crate) applied: Revision,
    /// The revision that all of the node's subscribed verifiers have reached; `None` if unknown.
    pub(crate) verifiers: Option<Revision>,
    /// The revision that all of the node's subscribed gateways have reached; `None` if unknown.
    pub(crate) gateways: Option<Revision>,
}

/// How long verifiers and gateways may rely on an answer: their longest max age times the clock
/// drift factor κ.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VerifierExpiry {
    pub(crate) verifiers: Duration,
    pub(crate) gateways: Duration,
}

/// Why a process gets no lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LeaseDenied {
    #[error(
        "the request is from {0}, but a newer process of the same node has contacted the leader: \
         the older process should have exited"
    )]
    Earlier(Process),
    #[error(
        "two processes claim to be {0}, so the node's data directory was copied: stop one of them, \
         and add its node to the cluster again"
    )]
    Copy(Process),
    #[error("{0} has released its read leases")]
    Ended(Process),
    #[error(
        "it is too far behind the leader: check that the leader can connect to its peer address, and \
         check its disk"
    )]
    Behind,
}

/// The parameters with which a leader starts the ledger of its term.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LedgerStart {
    /// The term that this node leads.
    pub(crate) term: u64,
    pub(crate) now: BootTime,
    /// How long a lease from an earlier leader may remain valid: the longest lease duration that
    /// may still apply, plus clock drift (W).
    pub(crate) outlives: Duration,
}

#[derive(Debug, Default)]
pub(crate) struct LeaseLedger {
    /// The term of this ledger; `None` before this process led.
    term: Option<u64>,
    rows: BTreeMap<NodeNumber, LeaseRow>,
    /// The latest report of each node. It is valid in any term.
    reports: BTreeMap<NodeNumber, LatestReport>,
    /// The last known peer key of each node.
    keys: BTreeMap<NodeNumber, KeyThumbprint>,
    /// The times at which this process applied recent revisions. They are kept across terms.
    applied_times: AppliedTimes,
    /// The highest revisions known to be enforced on all nodes, at all gateways and in all
    /// verifiers. They never decrease, whichever node leads.
    enforced: Revision,
    enforced_at_gateways: Revision,
    enforced_in_verifiers: Revision,
}

#[derive(Clone, Debug)]
struct LeaseRow {
    /// Until when any process of the node may serve on a lease of an earlier leader.
    earlier_leaders_until: BootTime,
    /// Leases of processes that have a previous peer key of the node: the node's reports say
    /// nothing about these processes.
    previous_key: Leases,
    /// The leases that this leader gave to the node's newest process, and to those before it, which
    /// have ended.
    newest: Option<NewestProcess>,
    /// A revision that the leader has applied, and the deadline by which the node must report that
    /// it has applied that revision too. Both are replaced when the node reports it.
    due: (Revision, BootTime),
    /// Whether the node failed to apply a revision by the deadline in `due`, and has not caught up
    /// since.
    is_behind: bool,
}

#[derive(Clone, Debug)]
struct NewestProcess {
    process: Process,
    leases: Leases,
}

/// How long a node may take to report that it has applied a revision, before the leader denies it
/// read leases. This is longer than the timeout of a lease request, because a node that catches up
/// within that timeout can still use the lease.
const MAX_LAG: Duration =
    crate::renewal_pause::LEASE_TIMEOUT.saturating_add(Duration::from_millis(500));
/// Earlier than any lease.
const NEVER: BootTime = BootTime(0);

impl LeaseRow {
    fn until(earlier_leaders_until: BootTime, previous_key: Leases) -> Self {
        Self {
            earlier_leaders_until,
            previous_key,
            newest: None,
            due: (Revision(0), NEVER),
            is_behind: false,
        }
    }

    /// Denies a lease to a node that applies changes too slowly. The node could not use the lease,
    /// but every change would have to wait for the lease to expire before it counts as enforced.
    fn check_keeps_up(
        &mut self,
        reported: Option<Revision>,
        lease: &PendingLease,
    ) -> Result<(), LeaseDenied> {
        let lacks = |revision| reported.is_some_and(|it| it < revision);
        let (due, deadline) = self.due;
        let is_overdue = deadline <= lease.now;
        if lacks(due) {
            self.is_behind |= is_overdue;
        } else {
            // The node has applied the revision in `due`, so set the next deadline. Clear
            // `is_behind` only if the node met the deadline or has also applied the leader's
            // current revision. A late report alone does not show that the node has caught up.
            self.is_behind &= is_overdue && lacks(lease.applied);
            self.due = (lease.applied, lease.now.plus(MAX_LAG));
        }
        match self.is_behind {
            true => Err(LeaseDenied::Behind),
            false => Ok(()),
        }
    }

    /// Until when the node may have answered verifiers from a state without the revision.
    fn answered_without(&self, revision: Revision) -> BootTime {
        let newest = self.newest.as_ref();
        let newest = newest.and_then(|newest| newest.leases.expiry_without(revision));
        let previous_key = self.previous_key.expiry_without(revision);
        self.earlier_leaders_until
            .max(newest.max(previous_key).unwrap_or(NEVER))
    }
}

#[derive(Clone, Copy, Debug)]
struct LatestReport {
    report: Report,
    /// Whether the process has given its leases back in this term. If so, no later process of its
    /// node holds a lease of an earlier term.
    ended: bool,
}

impl LeaseLedger {
    pub(crate) fn is_of(&self, term: u64) -> bool {
        self.term == Some(term)
    }

    /// Starts a new ledger if the term has changed. `nodes` are the nodes of the applied state,
    /// each with whether it can serve. A node that was removed cannot, but verifiers may still
    /// rely on its answers.
    pub(crate) fn begin(
        &mut self,
        start: &LedgerStart,
        nodes: impl Iterator<Item = (NodeNumber, bool)>,
    ) {
        if self.is_of(start.term) {
            return;
        }
        self.term = Some(start.term);
        let mut previous = std::mem::take(&mut self.rows);
        for (node, serves) in nodes {
            let outlives = if serves {
                start.outlives
            } else {
                Duration::ZERO
            };
            let previous_key = previous.remove(&node).map(|row| row.previous_key);
            let row = LeaseRow::until(start.now.plus(outlives), previous_key.unwrap_or_default());
            self.rows.insert(node, row);
        }
        let rows = &self.rows;
        self.reports.retain(|node, _| rows.contains_key(node));
        self.keys.retain(|node, _| rows.contains_key(node));
        // Since that report another leader may have given leases to a later process.
        for latest in self.reports.values_mut() {
            latest.ended = false;
        }
    }

    /// Drops the lease data of nodes whose records were erased (`is_on_record` returns false).
    /// Verifiers may rely on such a node's last answer for the duration `verifiers_outlive`, so its
    /// data is kept until then.
    pub(crate) fn retain(
        &mut self,
        is_on_record: impl Fn(&NodeNumber) -> bool,
        now: BootTime,
        verifiers_outlive: Duration,
    ) {
        self.rows.retain(|node, row| {
            is_on_record(node)
                || row
                    .answered_without(Revision(u64::MAX))
                    .plus(verifiers_outlive)
                    > now
        });
        let is_kept = |node: &NodeNumber| is_on_record(node) || self.rows.contains_key(node);
        self.reports.retain(|node, _| is_kept(node));
        self.keys.retain(|node, _| is_kept(node));
    }

    /// Records that the process may serve on a lease. Call this before the read index of the lease
    /// is taken.
    ///
    /// # Errors
    /// [`LeaseDenied`]: the process must get no lease.
    pub(crate) fn record(
        &mut self,
        node: NodeNumber,
        process: Process,
        lease: &PendingLease,
    ) -> Result<(), LeaseDenied> {
        self.check_may_hold(node, process)?;
        // A node without a row was admitted after this ledger began.
        let row = self.rows.entry(node);
        let row = row.or_insert_with(|| LeaseRow::until(NEVER, Leases::default()));
        row.check_keeps_up(self.reports.get(&node).map(|it| it.report.applied), lease)?;
        let newest = row.newest.get_or_insert_with(|| NewestProcess {
            process,
            leases: Leases::default(),
        });
        if newest.process != process {
            // A later process shows that the earlier ones have ended.
            newest.leases.expire(lease.now);
            newest.process = process;
        }
        newest.leases.add(lease);
        Ok(())
    }

    /// Records the peer key of a node. If it has changed, the reports of the node are dropped:
    /// whoever had the previous key may have sent false ones.
    pub(crate) fn set_key(&mut self, node: NodeNumber, key: KeyThumbprint) {
        let previous = self.keys.insert(node, key);
        if previous.is_none_or(|previous| previous == key) {
            return;
        }
        self.reports.remove(&node);
        if let Some(row) = self.rows.get_mut(&node) {
            let newest = row.newest.take().map(|newest| newest.leases);
            row.previous_key
                .join(newest.unwrap_or_default(), row.earlier_leaders_until);
        }
    }

    /// The last process of a node that has reported, in any term.
    pub(crate) fn last_process(&self, node: NodeNumber) -> Option<Process> {
        self.reports.get(&node).map(|latest| latest.report.process)
    }

    fn check_may_hold(&self, node: NodeNumber, process: Process) -> Result<(), LeaseDenied> {
        let newest = (self.rows.get(&node)).and_then(|row| Some(row.newest.as_ref()?.process));
        let latest = self.reports.get(&node);
        for known in newest
            .into_iter()
            .chain(latest.map(|latest| latest.report.process))
        {
            if process.is_copy_of(&known) {
                return Err(LeaseDenied::Copy(process));
            }
            if process < known {
                return Err(LeaseDenied::Earlier(process));
            }
        }
        match latest {
            Some(latest) if latest.ended && latest.report.process == process => {
                Err(LeaseDenied::Ended(process))
            }
            _ => Ok(()),
        }
    }

    /// Records a report, and returns whether anything in it is new. A report of an earlier
    /// process, or of one on a copy of the data directory, is ignored.
    pub(crate) fn record_report(&mut self, node: NodeNumber, report: Report) -> bool {
        let Some(latest) = self.reports.get_mut(&node) else {
            let ended = false;
            self.reports.insert(node, LatestReport { report, ended });
            return true;
        };
        let known = latest.report;
        if report.process.is_copy_of(&known.process) || report.process < known.process {
            return false;
        }
        if report.process > known.process {
            // A process serves only from a state that holds everything which earlier processes
            // had reported, so its verifiers know at least as much as was reported before.
            *latest = LatestReport {
                report: Report {
                    verifiers: known.verifiers.max(report.verifiers),
                    gateways: known.gateways.max(report.gateways),
                    ..report
                },
                ended: false,
            };
            return true;
        }
        latest.report.applied = known.applied.max(report.applied);
        latest.report.verifiers = known.verifiers.max(report.verifiers);
        latest.report.gateways = known.gateways.max(report.gateways);
        latest.report != known
    }

    /// Records that the process has withdrawn its leases and requests no more, as it reported to
    /// the leader of `term`. The process ran in that term, so no later process of its node holds a
    /// lease of an earlier one. A report to the leader of another term is ignored here. Returns
    /// whether the report was for the term of this ledger.
    pub(crate) fn end(
        &mut self,
        node: NodeNumber,
        report: Report,
        term: u64,
        now: BootTime,
    ) -> bool {
        if !self.is_of(term) {
            return false;
        }
        self.record_report(node, report);
        let Some(latest) = self.reports.get_mut(&node) else {
            return true;
        };
        if latest.report.process != report.process {
            return true;
        }
        latest.ended = true;
        // The row may belong to a later process by now.
        let is_last = |row: &&mut LeaseRow| {
            (row.newest.as_ref()).is_none_or(|newest| newest.process <= report.process)
        };
        if let Some(row) = self.rows.get_mut(&node).filter(is_last) {
            // The process served until now, and verifiers may rely on its answers.
            row.earlier_leaders_until = row.earlier_leaders_until.min(now);
            if let Some(newest) = &mut row.newest {
                newest.leases.expire(now);
            }
        }
        true
    }

    /// Lists the lease holders, verifiers and gateways that enforcement of `revision` must wait
    /// for. `applied` is this node's applied revision, and is at least `revision`.
    pub(crate) fn outstanding(
        &mut self,
        revision: Revision,
        applied: Revision,
        now: BootTime,
        longest: VerifierExpiry,
    ) -> Outstanding {
        let verifiers_outlive = longest.verifiers;
        self.applied_times.note(applied, now, verifiers_outlive);
        let (known_since, outlive) = self.applied_times.by(revision, now, verifiers_outlive);
        let mut outstanding = Outstanding {
            revision,
            holders: Vec::new(),
            verifiers: Vec::new(),
            gateways: Vec::new(),
        };
        for (node, row) in &mut self.rows {
            row.previous_key.forget(now, verifiers_outlive);
            if row.earlier_leaders_until > now {
                outstanding
                    .holders
                    .push((*node, LeaseHolder::Any, row.earlier_leaders_until));
            }
            let previous_key = row.previous_key.expiry_without(revision);
            if let Some(until) = previous_key.filter(|until| *until > now) {
                outstanding
                    .holders
                    .push((*node, LeaseHolder::PreviousKey, until));
            }
            if let Some(newest) = &row.newest
                && let Some(until) = newest.leases.expiry_without(revision)
                && until > now
            {
                let holder = LeaseHolder::Process(newest.process);
                outstanding.holders.push((*node, holder, until));
            }
            // A verifier relies on no answer that is older than its max age V by its own clock,
            // whichever node gave it. So V·κ after the commit the verifier knows the change, or
            // rejects all tokens. Answers that the node gives on a later lease include the
            // revision.
            let answered = row.answered_without(revision).min(known_since);
            for (rows, outlive) in [
                (&mut outstanding.verifiers, outlive),
                (&mut outstanding.gateways, outlive.min(longest.gateways)),
            ] {
                let until = answered.plus(outlive);
                if until > now {
                    rows.push((*node, until));
                }
            }
        }
        outstanding
    }

    /// How far the enforcement of a change has come. What was enforced once stays so.
    pub(crate) fn progress(
        &mut self,
        outstanding: &Outstanding,
        now: BootTime,
    ) -> EnforcementProgress {
        let mut progress = self.present_progress(outstanding, now);
        let revision = outstanding.revision;
        if revision <= self.enforced {
            progress.waiting_for.clear();
        }
        if progress.waiting_for.is_empty() {
            self.enforced = self.enforced.max(revision);
        }
        for (rows, enforced) in [
            (&mut progress.verifiers, &mut self.enforced_in_verifiers),
            (&mut progress.gateways, &mut self.enforced_at_gateways),
        ] {
            if progress.waiting_for.is_empty() && rows.is_empty() {
                *enforced = revision.max(*enforced);
            }
            if revision <= *enforced {
                rows.clear();
            }
        }
        progress
    }

    fn present_progress(&self, outstanding: &Outstanding, now: BootTime) -> EnforcementProgress {
        let mut progress = EnforcementProgress::default();
        for (node, holder, until) in &outstanding.holders {
            if self.has_applied(*node, *holder, outstanding.revision) {
                continue;
            }
            if *until > now {
                progress.waiting_for.push((*node, *until));
            } else {
                progress.waited_out.push(*node);
            }
        }
        progress.waited_out.dedup();
        let waiting = &progress.waiting_for;
        progress
            .waited_out
            .retain(|node| !waiting.iter().any(|(waited, _)| waited == node));
        let waiting = |rows: &[(NodeNumber, BootTime)], known: fn(&Report) -> Option<Revision>| {
            let waits = |(node, until): &&(NodeNumber, BootTime)| {
                let known = self
                    .reports
                    .get(node)
                    .and_then(|latest| known(&latest.report));
                *until > now && known < Some(outstanding.revision)
            };
            rows.iter().filter(waits).copied().collect()
        };
        progress.verifiers = waiting(&outstanding.verifiers, |report| report.verifiers);
        progress.gateways = waiting(&outstanding.gateways, |report| report.gateways);
        progress
    }

    /// True once every new request at this holder sees the revision, whichever earlier lease it is
    /// served on.
    fn has_applied(&self, node: NodeNumber, holder: LeaseHolder, revision: Revision) -> bool {
        let Some(LatestReport { report, ended }) = self.reports.get(&node) else {
            return false;
        };
        match holder {
            LeaseHolder::PreviousKey => false,
            LeaseHolder::Process(holder) if report.process.is_copy_of(&holder) => false,
            // A later process started after the holder had ended.
            LeaseHolder::Process(holder) if report.process > holder => true,
            LeaseHolder::Process(holder) if report.process < holder => false,
            LeaseHolder::Process(_) | LeaseHolder::Any => *ended || report.applied >= revision,
        }
    }
}

/// The process or processes of a node that may hold a lease.
#[derive(Clone, Copy, Debug)]
enum LeaseHolder {
    Process(Process),
    /// Any process of the node.
    Any,
    /// A process with a previous peer key of the node, about which the node's reports say nothing.
    PreviousKey,
}

/// The lease holders, verifiers and gateways that the enforcement of one change waits for, copied
/// from the ledger after the leader applied the change.
#[derive(Clone, Debug)]
pub(crate) struct Outstanding {
    revision: Revision,
    /// The holders, and until when each may serve on an older lease.
    holders: Vec<(NodeNumber, LeaseHolder, BootTime)>,
    /// The nodes whose verifiers may rely on an older answer, and until when.
    verifiers: Vec<(NodeNumber, BootTime)>,
    /// The nodes whose gateways may rely on an answer from before the change, and until when.
    gateways: Vec<(NodeNumber, BootTime)>,
}

/// How far the enforcement of a change has come.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct EnforcementProgress {
    /// Nodes whose leases expired before they reported the change.
    pub(crate) waited_out: Vec<NodeNumber>,
    /// Nodes that may still serve on an older lease, and until when.
    pub(crate) waiting_for: Vec<(NodeNumber, BootTime)>,
    /// Nodes whose verifiers may still rely on an older answer, and until when.
    pub(crate) verifiers: Vec<(NodeNumber, BootTime)>,
    /// Nodes whose gateways may still rely on an answer from before the change, and until when.
    pub(crate) gateways: Vec<(NodeNumber, BootTime)>,
}

#[cfg(test)]
mod tests;
