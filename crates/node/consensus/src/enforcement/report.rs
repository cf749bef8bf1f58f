//! A node's progress reports to the leader. A report is sent as soon as a caller waits for it,
//! because the report that accompanies the next read lease request would arrive later.

use std::{sync::Arc, time::Duration};

use chancery_credential::{NodeNumber, Revision};
use chancery_wire::peer as pb;
use tokio::sync::watch;

use super::{CHECK_EVERY, Enforcer, Report, changed};
use crate::{
    peers::{
        book::PeerBook,
        dialer::{Dialer, Lane},
    },
    status::{leader_of, metrics_of},
};

/// How long one report may take. After that a newer one is sent.
const REPORT_LIMIT: Duration = Duration::from_millis(300);
/// The pause after an attempt that failed.
const PAUSE: Duration = Duration::from_millis(25);

/// Sends the reports of this node.
pub(crate) struct Reporter {
    pub(crate) own: NodeNumber,
    pub(crate) enforcement: Arc<Enforcer>,
    pub(crate) book: Arc<PeerBook>,
    pub(crate) dialer: Arc<Dialer>,
    /// The highest revision for which a leader has requested immediate progress reports.
    pub(crate) wanted: watch::Sender<Revision>,
}

/// A report, and the leader that it is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct AddressedReport {
    leader: NodeNumber,
    report: Report,
}

impl AddressedReport {
    /// Whether this report shows progress towards revision `through` that the `last` report sent
    /// did not.
    fn is_new(&self, last: Option<Self>, through: Revision) -> bool {
        let Some(last) = last.filter(|last| last.leader == self.leader) else {
            return through > Revision(0);
        };
        let more =
            |last: Option<Revision>, now: Option<Revision>| last < Some(through) && now > last;
        more(Some(last.report.applied), Some(self.report.applied))
            || more(last.report.verifiers, self.report.verifiers)
            || more(last.report.gateways, self.report.gateways)
    }
}

impl Reporter {
    /// Records the leader's request for immediate progress reports up to revision `through`.
    pub(crate) fn want(&self, through: Revision) {
        self.wanted.send_if_modified(|wanted| {
            let is_later = through > *wanted;
            *wanted = through.max(*wanted);
            is_later
        });
    }

    /// Sends a report whenever there is progress that the leader waits for. Runs until dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut wanted = self.wanted.subscribe();
        let mut applied = self.enforcement.published.applied();
        let mut verifiers = self.enforcement.verifiers.changes();
        let mut last: Option<AddressedReport> = None;
        loop {
            wanted.mark_unchanged();
            applied.mark_unchanged();
            verifiers.mark_unchanged();
            let through = *wanted.borrow();
            if let Some(new_report) = self.new_report(last, through) {
                match self.send(new_report.leader, new_report.report, None).await {
                    Ok(()) => last = Some(new_report),
                    Err(()) => tokio::time::sleep(PAUSE).await,
                }
                continue;
            }
            // A verifier's lease expires without a notification.
            let leader = leader_of(&self.enforcement.raft);
            let is_pending = last.is_some_and(|last| {
                Some(last.leader) == leader && last.report.verifiers < Some(through)
            });
            tokio::select! {
                () = tokio::time::sleep(CHECK_EVERY), if is_pending => {}
                _ = wanted.changed() => {}
                _ = applied.changed() => {}
                () = changed(&mut verifiers) => {}
            }
        }
    }

    /// The report that the leader waits for and does not have yet; `None` while this node leads.
    fn new_report(
        &self,
        last: Option<AddressedReport>,
        through: Revision,
    ) -> Option<AddressedReport> {
        let leader = leader_of(&self.enforcement.raft).filter(|leader| *leader != self.own)?;
        let report = self.enforcement.own_report();
        let now = AddressedReport { leader, report };
        now.is_new(last, through).then_some(now)
    }

    /// Reports to the leader that this process has withdrawn its leases. Returns whether a leader
    /// has confirmed that in time.
    pub(crate) async fn report_end(&self, within: Duration) -> bool {
        let reporting = async {
            loop {
                if self.end_at_the_leader().await {
                    return;
                }
                tokio::time::sleep(PAUSE).await;
            }
        };
        tokio::time::timeout(within, reporting).await.is_ok()
    }

    async fn end_at_the_leader(&self) -> bool {
        let report = self.enforcement.own_report();
        let metrics = metrics_of(&self.enforcement.raft);
        let term = metrics.current_term;
        match metrics.current_leader.map(NodeNumber) {
            Some(leader) if leader == self.own => self.enforcement.end(self.own, report, term),
            Some(leader) => self.send(leader, report, Some(term)).await.is_ok(),
            None => false,
        }
    }

    async fn send(
        &self,
        leader: NodeNumber,
        report: Report,
        ended_in: Option<u64>,
    ) -> Result<(), ()> {
        let record = self.book.record_of(leader).ok_or(())?;
        let mut client = self
            .dialer
            .client(leader, &record, Lane::Control)
            .map_err(|_| ())?;
        let request = pb::ReportAppliedRequest {
            from: self.own.0,
            report: Some(self.enforcement.encode(report)),
            ended_in,
        };
        let sending = tokio::time::timeout(REPORT_LIMIT, client.report_applied(request));
        match sending.await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(status)) => {
                tracing::debug!(%leader, %status, "the leader rejected a progress report");
                Err(())
            }
            Err(_) => Err(()),
        }
    }
}

impl Report {
    pub(crate) fn wire(&self) -> pb::Report {
        pb::Report {
            process: Some(self.process.wire()),
            applied: self.applied.0,
            verifiers: self.verifiers.map(|known| known.0),
            gateways: self.gateways.map(|known| known.0),
            fingerprint: None,
        }
    }

    /// Decodes a report; `None` if it names no process.
    pub(crate) fn read(wire: pb::Report) -> Option<Self> {
        Some(Self {
            process: wire.process?.into(),
            applied: Revision(wire.applied),
            verifiers: wire.verifiers.map(Revision),
            gateways: wire.gateways.map(Revision),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::enforcement::Process;

    fn report_to(leader: u64, applied: u64, verifiers: Option<u64>) -> AddressedReport {
        let process = Process {
            incarnation: 1,
            start: 1,
            random: 1,
        };
        AddressedReport {
            leader: NodeNumber(leader),
            report: Report {
                process,
                applied: Revision(applied),
                verifiers: verifiers.map(Revision),
                gateways: None,
            },
        }
    }

    #[test]
    fn progress_is_reported_once_and_only_when_the_leader_waits_for_it() {
        let now = report_to(1, 7, Some(7));
        assert!(!now.is_new(None, Revision(0)), "nobody waits");
        assert!(now.is_new(None, Revision(1)));
        assert!(!now.is_new(Some(now), Revision(9)), "it knows");
        assert!(now.is_new(Some(report_to(2, 7, Some(7))), Revision(1)));
    }

    #[test]
    fn progress_beyond_the_awaited_revision_is_not_reported() {
        let last = Some(report_to(1, 7, Some(5)));
        assert!(
            report_to(1, 8, Some(5)).is_new(last, Revision(8)),
            "applied"
        );
        assert!(!report_to(1, 8, Some(5)).is_new(last, Revision(7)));
        assert!(
            report_to(1, 7, Some(6)).is_new(last, Revision(6)),
            "verifiers"
        );
        assert!(!report_to(1, 7, Some(6)).is_new(last, Revision(5)));
        assert!(!report_to(1, 7, None).is_new(last, Revision(9)), "less");
        let mut at_gateways = report_to(1, 7, Some(5));
        at_gateways.report.gateways = Some(Revision(7));
        assert!(at_gateways.is_new(last, Revision(7)), "gateways");
        let sent = at_gateways.report;
        assert_eq!(Report::read(sent.wire()), Some(sent));
    }
}
