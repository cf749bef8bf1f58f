//! Stores the numbered reports of `/v1/calls` in the name of the service's process, as `RecordCalls`
//! does. A repeated report then counts once, and a process that is killed leaves a gap.
//!
//! A search recognizes a repeated call by its report, its position and its time. So these must not
//! depend on which node received the report, or when.

use chancery_check_api::{CallReport, ReportNumber};
use chancery_enforcement::{Buffer, Entry};
use chancery_machine::SystemClock;
use chancery_server_listener::caller::Identity;
use chancery_wire::v1;
use prost::Message as _;
use tonic::Status;

use super::{Calls, report::busy, validation::LEEWAY_MS};
use crate::revocation::checker::Checker;

/// An older time is corrected, because a search of the last hour would miss the call.
const LONGEST_DELAY_MS: u64 = 3_600_000;

impl Calls {
    /// `reporter` must serve every audience in the report.
    pub(crate) async fn store_numbered(
        &self,
        reporter: &Identity,
        sent: &CallReport<'_>,
        number: ReportNumber,
        checker: &Checker,
    ) -> Result<(), Status> {
        let verify_all = || {
            let tokens = sent.tokens.iter();
            Vec::from_iter(tokens.map(|(audience, token, _)| checker.signed_for(token, audience)))
        };
        let mut verified = verify_all();
        if verified.iter().any(Option::is_none) {
            // This node may not know the token's signing key yet.
            self.replica.next_read_lease().await?;
            verified = verify_all();
        }
        let now_ms = SystemClock::wall_ms();
        let plausible = now_ms.saturating_sub(LONGEST_DELAY_MS)..=now_ms.saturating_add(LEEWAY_MS);
        let mut buffer = Buffer::default();
        buffer.add_dropped(sent.dropped);
        for ((audience, _, counts), signed) in sent.tokens.iter().zip(verified) {
            let claims = signed.as_ref().map(|signed| &**signed.claims());
            let is_sensitive = self.is_sensitive(audience);
            for calls in counts.iter().filter(|calls| calls.count > 0) {
                let mut entry = Entry::reported(calls, now_ms);
                if plausible.contains(&calls.time_ms) {
                    entry.time_ms = calls.time_ms;
                }
                let entry = claims.map_or_else(|| entry.anonymous(), |_| entry);
                buffer.add(audience, claims, entry, is_sensitive);
            }
        }
        let taken = buffer.take();
        let mut report = v1::RecordCallsRequest::default();
        let mut calls = 0;
        for batch in taken.batches() {
            let merged = report.merge(&*batch.encoded);
            merged.map_err(|error| Status::internal(error.to_string()))?;
            calls += batch.calls;
        }
        report.process = number.process;
        report.sequence = number.sequence.get();
        report.is_open = number.is_open;
        report.time_ms = now_ms;
        report.dropped = taken.dropped;
        let copies = self.accept(reporter, report, calls).await?;
        if copies == 0 || taken.dropped > 0 {
            let audiences = sent.tokens.iter().map(|(audience, ..)| audience.as_str());
            self.local.activity.note_lost_calls(audiences);
        }
        // Calls that were not stored are in a gap by now, but an open mark is not. The service may
        // only reuse verdicts once that is stored, so make it send the report again.
        if copies == 0 && number.is_open && calls == 0 && taken.dropped == 0 {
            return Err(busy());
        }
        Ok(())
    }
}
