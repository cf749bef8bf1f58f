//! `ReportCalls`: checks a report, and stores it on a majority of the voters.

use std::collections::BTreeSet;

use axum::body::Bytes;
use chancery_authority::{Principal, Role};
use chancery_calls::{AppendError, Batch};
use chancery_machine::SystemClock;
use chancery_server_listener::caller::{Caller, Identity, QuotaKey, refuse};
use chancery_wire::{reasons::ReasonCode, v1};
use metrics::counter;
use prost::Message as _;
use tonic::{Code, Status};

use super::{Calls, gaps::Cause, intake::Disposition, peers::STORE_TIMEOUT, validation};

impl Calls {
    pub(super) async fn report(
        &self,
        caller: &Caller,
        mut report: v1::RecordCallsRequest,
    ) -> Result<v1::RecordCallsResponse, Status> {
        validation::check(&report, SystemClock::wall_ms())?;
        let refused_audiences = self.leave_out_foreign(caller, &mut report).await?;
        let counts = report.tokens.iter().flat_map(|token| &token.calls);
        let calls: u64 = counts.map(|call| u64::from(call.count)).sum();
        // An empty batch says whether its process is still reporting.
        let is_reporter = matches!(caller.identity, Identity::Service { .. })
            || caller.identity.has_role(Role::Admin);
        let copies = match calls.saturating_add(report.dropped) {
            0 if !(is_reporter && report.tokens.is_empty()) => 0,
            0 => self.accept(&caller.identity, report, 0).await?,
            _ => {
                let is_complete = report.dropped == 0;
                let mut audiences = self.own_audiences(caller);
                if audiences.is_empty() {
                    let tokens = report
                        .tokens
                        .iter()
                        .filter_map(|entry| entry.token.as_ref());
                    audiences = tokens.map(|token| token.audience.clone()).collect();
                }
                let copies = self.accept(&caller.identity, report, calls).await?;
                if copies == 0 || !is_complete {
                    (self.local.activity).note_lost_calls(audiences.iter().map(String::as_str));
                }
                copies
            }
        };
        let mut response = v1::RecordCallsResponse::default();
        (response.copies, response.refused_audiences) = (copies, refused_audiences);
        response.is_at_majority = self.peers.is_majority(copies);
        Ok(response)
    }

    /// Empties the entries that the caller may not report, and returns their audiences.
    async fn leave_out_foreign(
        &self,
        caller: &Caller,
        report: &mut v1::RecordCallsRequest,
    ) -> Result<Vec<String>, Status> {
        if caller.identity.has_role(Role::Admin) {
            return Ok(Vec::new());
        }
        if !matches!(caller.identity, Identity::Service { .. }) {
            report.dropped = 0;
        }
        if self.foreign_audiences(caller, report).is_empty() {
            return Ok(Vec::new());
        }
        // The audience may have been added through another node a moment ago.
        self.replica.next_read_lease().await?;
        let foreign = self.foreign_audiences(caller, report);
        let mut lost = 0;
        for entry in &mut report.tokens {
            if (entry.token.as_ref()).is_some_and(|token| foreign.contains(&token.audience)) {
                let entry = std::mem::take(entry);
                // Without a token, the audience may be whichever host an unauthenticated caller
                // named.
                if entry.token.is_some_and(|token| !token.token_id.is_empty()) {
                    lost += entry
                        .calls
                        .iter()
                        .map(|it| u64::from(it.count))
                        .sum::<u64>();
                }
            }
        }
        if lost > 0 && matches!(caller.identity, Identity::Service { .. }) {
            (self.local).add_gap(&caller.identity.to_string(), Cause::Audience, lost);
        }
        Ok(foreign.into_iter().collect())
    }

    fn principal(&self, caller: &Caller) -> Option<Principal> {
        let directory = self.replica.consensus.directory();
        directory.principal(caller.evidence.key()?)
    }

    /// The audiences of a service, or those of all connections for a gateway. Other callers have none.
    fn own_audiences(&self, caller: &Caller) -> BTreeSet<String> {
        let principal = self.principal(caller);
        if principal.as_ref().is_some_and(Principal::is_gateway) {
            let connections = self.replica.consensus.directory().connections();
            let present = connections
                .values()
                .filter(|connection| connection.current.is_some());
            return present
                .map(|connection| connection.name.audience())
                .collect();
        }
        let own = principal.iter().flat_map(|it| it.audiences());
        own.map(ToString::to_string).collect()
    }

    fn foreign_audiences(
        &self,
        caller: &Caller,
        report: &v1::RecordCallsRequest,
    ) -> BTreeSet<String> {
        let (directory, principal) = (self.replica.consensus.directory(), self.principal(caller));
        let is_served = |audience: &str| match (&principal, audience.parse()) {
            (Some(principal), Ok(audience)) => directory.serves(principal, &audience),
            _ => false,
        };
        let tokens = report
            .tokens
            .iter()
            .filter_map(|entry| entry.token.as_ref());
        // Unlike `collect`, `extend` does not sort all the repetitions first.
        let mut audiences = BTreeSet::new();
        audiences.extend(tokens.map(|token| token.audience.as_str()));
        let foreign = audiences
            .into_iter()
            .filter(|audience| !is_served(audience));
        foreign.map(str::to_owned).collect()
    }

    /// Stores a report with this many calls, or counts it as a gap. Returns the number of copies.
    pub(super) async fn accept(
        &self,
        caller: &Identity,
        report: v1::RecordCallsRequest,
        calls: u64,
    ) -> Result<u32, Status> {
        let turn = self.report_turns.take(QuotaKey::of(caller)).await;
        let (reporter, with_dropped) = (caller.to_string(), calls.saturating_add(report.dropped));
        let (id, batch) = Batch::encode_report(reporter.clone(), &report);
        match self.local.admit(id, &reporter, batch.len()) {
            Disposition::New => self.count_first_acceptance(report),
            Disposition::Retry => {}
            Disposition::Done(copies) => return Ok(copies),
            Disposition::Later => return Err(busy()),
            Disposition::OverQuota => {
                self.local.add_gap(&reporter, Cause::Quota, with_dropped);
                return Ok(0);
            }
        }
        drop(turn);
        let copies = self.store(batch).await?;
        if self.local.intake.lock().finish(id, copies) && copies == 0 {
            self.local.add_gap(&reporter, Cause::Disk, with_dropped);
        }
        Ok(copies)
    }

    /// Adds a new report's calls to the activity counts and metrics. Do not call it for a peer's
    /// copy or a known retry.
    pub(super) fn count_first_acceptance(&self, report: v1::RecordCallsRequest) {
        let counted = v1::ReportCallsRequest {
            tokens: report
                .tokens
                .into_iter()
                .map(chancery_calls::countable)
                .collect(),
            ..v1::ReportCallsRequest::default()
        };
        let calls: u64 = counted
            .tokens
            .iter()
            .flat_map(|it| &it.calls)
            .map(|it| u64::from(it.count))
            .sum();
        self.local.activity.add_calls(&counted);
        counter!("chancery_calls_reported_total").increment(calls);
        counter!("chancery_calls_lost_total", "cause" => "reporter").increment(report.dropped);
    }

    /// Stores a batch on this node and replicates it to voters. Returns the number of copies: 0 if
    /// no node stored it and a retry is unlikely to help.
    pub(super) async fn store(&self, batch: Bytes) -> Result<u32, Status> {
        let mut here = Err(AppendError::Busy);
        let store_here = async {
            // A pool replica stores no calls locally, because its disk disappears with it and
            // searches do not query it.
            if self.replica.consensus.is_pooled() {
                return false;
            }
            let appending = tokio::time::timeout(STORE_TIMEOUT, self.local.append(batch.clone()));
            here = appending.await.unwrap_or(Err(AppendError::Busy));
            here.is_ok()
        };
        let (copies, is_majority) = self.peers.replicate(&batch, store_here).await;
        if copies == 0 && here == Err(AppendError::Busy) {
            return Err(busy());
        }
        if copies > 0 && !is_majority {
            counter!("chancery_call_batches_underreplicated_total").increment(1);
        }
        Ok(copies)
    }

    /// Moves the pending gaps into the call logs.
    pub(super) async fn store_gaps(&self) {
        let due = self.local.gaps.lock().due();
        for gap in due {
            if !matches!(self.store(gap.encode_to_vec().into()).await, Ok(1..)) {
                return;
            }
            self.local.gaps.lock().stored(&gap);
        }
    }
}

/// A report of `ReportCalls`, as one without details.
pub(super) fn widen(report: v1::ReportCallsRequest) -> v1::RecordCallsRequest {
    let call = |it: v1::CallCount| v1::DetailedCall {
        time_ms: it.time_ms,
        span_ms: it.span_ms,
        count: it.count,
        method: it.method,
        tool: it.tool,
        outcome: it.outcome,
        reason: it.reason,
        details: None,
    };
    let entry = |it: v1::TokenCalls| v1::DetailedCalls {
        token: it.token,
        calls: it.calls.into_iter().map(call).collect(),
    };
    let mut wide = v1::RecordCallsRequest::default();
    (wide.process, wide.sequence) = (report.process, report.sequence);
    (wide.time_ms, wide.dropped) = (report.time_ms, report.dropped);
    wide.tokens = report.tokens.into_iter().map(entry).collect();
    wide
}

pub(super) fn busy() -> Status {
    refuse(
        Code::Unavailable,
        ReasonCode::OVERLOADED,
        "this node cannot store the report now",
        "send the same report again, to any node",
    )
}
