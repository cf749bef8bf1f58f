//! Builds a call's record, and reports it: in advance if it is a change, and when it has ended.

mod outcome;
mod resources;
mod summary;

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use chancery_client::{
    Accepted, Verifier, reasons,
    v1::{self, CallOutcome},
};
use chancery_connection::{ApiKind, Refusal};
use http::StatusCode;
use tokio::time::Instant;

use self::resources::label;
pub(crate) use self::{
    outcome::{OutcomeFormat, OutcomeReader},
    summary::Summary,
};
use crate::{
    connections::Connection,
    issued::Issued,
    metering::Meter,
    refusals::{INCOMPLETE, NOT_RECORDED},
};

static NEXT_NUMBER: AtomicU64 = AtomicU64::new(1);

/// The record of a call in progress. Dropping it settles a model call, and reports the call, however
/// that has ended.
pub(crate) struct OpenRecord {
    verifier: Verifier,
    token: Accepted,
    connection: Option<Arc<Connection>>,
    issued: Option<Arc<Issued>>,
    call: v1::DetailedCall,
    details: v1::CallDetails,
    started: Instant,
    requested_model: String,
    /// Set once a model call has been sent.
    pub(crate) meter: Option<Box<Meter>>,
}

impl OpenRecord {
    pub(crate) fn new(
        verifier: &Verifier,
        token: &Accepted,
        connection: Option<&Arc<Connection>>,
        summary: &Summary,
    ) -> Self {
        let mut details = v1::CallDetails {
            owners: token.own.iter().map(|it| it.as_str().to_owned()).collect(),
            ..Default::default()
        };
        details.owners.sort();
        details.owners.dedup();
        details.host.clone_from(&summary.host);
        details.is_anonymous = summary.is_anonymous;
        details.approval.clone_from(&summary.approval);
        details.unclassified = Some(summary.is_unclassified);
        details.is_change = !matches!(&*summary.method, "GET" | "HEAD" | "OPTIONS");
        let (issued, mut tool) = (summary.issued.as_deref(), summary.tool.clone());
        if let Some(connection) = connection {
            details.path = label(connection, issued, &summary.path, 1_024);
            if connection.kind == ApiKind::Mcp {
                details.is_change = !summary.tool.is_empty();
                tool = label(connection, issued, &summary.tool, 128);
                let mut operation = v1::CallOperation::default();
                operation.name.clone_from(&tool);
                details
                    .operations
                    .extend(details.is_change.then_some(operation));
            } else {
                // Slack accepts GET even for methods that write, so count the call as a change
                // unless its operation is known to be read-only.
                details.is_change |= connection.kind == ApiKind::Slack;
                resources::add_operations(&mut details, connection, issued, summary);
            }
        }
        // Listing the refs for a push needs write access, but changes nothing.
        if summary.method == "GET"
            && matches!(&*summary.operations, [it] if it.name == "push.prepare")
        {
            details.is_change = false;
        }
        let model = summary
            .operations
            .iter()
            .find_map(|it| it.arguments.get("model")?.as_str());
        Self {
            verifier: verifier.clone(),
            token: token.clone(),
            connection: connection.cloned(),
            issued: summary.issued.clone(),
            call: v1::DetailedCall {
                time_ms: u64::try_from(jiff::Timestamp::now().as_millisecond()).unwrap_or(0),
                method: summary.method.clone(),
                tool,
                outcome: CallOutcome::Refused.into(),
                reason: INCOMPLETE.as_str().to_owned(),
                ..v1::DetailedCall::default()
            },
            details,
            started: Instant::now(),
            requested_model: model.unwrap_or_default().to_owned(),
            meter: None,
        }
    }

    pub(crate) const fn is_change(&self) -> bool {
        self.details.is_change
    }

    /// Stores the record as pending. The call must not be sent if that fails.
    pub(crate) async fn store_in_advance(&mut self) -> Result<(), Refusal> {
        self.details.number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
        let mut details = self.details.clone();
        details.is_pending = true;
        let pending = v1::DetailedCall {
            outcome: CallOutcome::Accepted.into(),
            reason: String::new(),
            details: Some(details),
            ..self.call.clone()
        };
        if self.verifier.record_in_advance(&self.token, &pending).await {
            return Ok(());
        }
        Err(NOT_RECORDED.because(
            "the cluster did not store this call's record, so the call was not sent: try again. If \
             this persists, an operator can find the cause with `chancery doctor`",
        ))
    }

    /// Marks the call as sent. It counts as abandoned until it gets a status or an error.
    pub(crate) fn accept(&mut self) {
        if self.call.outcome() != CallOutcome::Accepted {
            self.call.outcome = CallOutcome::Accepted.into();
            self.details.error = std::mem::take(&mut self.call.reason);
        }
    }

    pub(crate) fn set_status(&mut self, status: StatusCode) {
        self.details.status = status.as_u16().into();
        self.details.error.clear();
        self.details.usage.take_if(|_| status.as_u16() >= 300);
    }

    /// Notes why the call was refused or, if it was sent, why it failed.
    pub(crate) fn fail(&mut self, reason: &str) {
        match self.call.outcome() {
            CallOutcome::Accepted => reason.clone_into(&mut self.details.error),
            _ => reason.clone_into(&mut self.call.reason),
        }
    }

    /// Marks a call that a provider may bill, and whose usage the gateway cannot count.
    pub(crate) fn mark_uncountable(&mut self) {
        self.details.usage = Some(v1::CallUsage {
            model: self.model(""),
            ..Default::default()
        });
    }

    /// Charges nothing, because the provider has not run the call.
    pub(crate) fn clear_usage(&mut self) {
        self.details.usage = None;
        if let Some(meter) = self.meter.take() {
            meter.release();
        }
    }

    /// The model that a response names, or else the requested one.
    fn model(&self, reported: &str) -> String {
        let Some(connection) = &self.connection else {
            return String::new();
        };
        let is_from_request = reported.is_empty() && connection.recording.resources;
        let name = if is_from_request {
            &self.requested_model
        } else {
            reported
        };
        label(connection, self.issued.as_deref(), name, 128)
    }

    fn settle(&mut self, meter: Meter) {
        if meter.has_failed() && self.details.error.is_empty() {
            self.fail(reasons::UPSTREAM_REPORTED_ERROR);
        }
        let Some(settled) = meter.settle(self.call.time_ms / 1_000) else {
            return;
        };
        let usage = &settled.usage;
        if let Some(connection) = &self.connection {
            connection.meters.count_usage(usage);
        }
        self.details.usage = Some(v1::CallUsage {
            model: self.model(&usage.model),
            input_tokens: usage.input,
            cached_tokens: usage.cached,
            cache_write_tokens: usage.cache_write,
            output_tokens: usage.output,
            cost_nanodollars: settled.cost.map(|it| it.nanodollars),
            is_estimate: settled.is_estimate,
            is_partly_priced: settled.cost.and_then(|it| it.is_partial.then_some(true)),
        });
    }
}

impl Drop for OpenRecord {
    fn drop(&mut self) {
        if let Some(meter) = self.meter.take() {
            self.settle(*meter);
        }
        self.details.duration_ms = self
            .started
            .elapsed()
            .as_millis()
            .try_into()
            .unwrap_or(u32::MAX);
        self.call.details = Some(std::mem::take(&mut self.details));
        self.verifier.record_detailed(&self.token, &self.call);
    }
}
