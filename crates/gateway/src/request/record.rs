//! The call record of an admitted request. Each request gets exactly one.

use chancery_client::{Accepted, Verifier};
use chancery_connection::{Refusal, operations::Operation};
use http::Method;
use serde_json::Value;

use crate::refusals::INCOMPLETE;

pub(super) struct Record<'a> {
    verifier: &'a Verifier,
    token: &'a Accepted,
    pub(super) summary: Summary,
    is_written: bool,
}

/// How the call log and a refusal identify a request. The stages fill it in as they learn more.
#[derive(Default)]
pub(super) struct Summary {
    /// The HTTP method, `WEBSOCKET`, or the JSON-RPC method.
    pub(super) method: String,
    /// The matched rule or the MCP tool, and never a path.
    pub(super) tool: String,
    /// The operations of an HTTP request that no path rule allows.
    pub(super) operations: Vec<Operation>,
    /// The id of a JSON-RPC request, for its refusal.
    pub(super) request_id: Option<Box<Value>>,
}

impl<'a> Record<'a> {
    pub(super) fn new(verifier: &'a Verifier, token: &'a Accepted, method: &Method) -> Self {
        Self {
            verifier,
            token,
            summary: Summary {
                method: method.as_str().to_owned(),
                ..Summary::default()
            },
            is_written: false,
        }
    }

    /// Records the call as accepted. A later failure at the upstream server does not change the
    /// record.
    pub(super) fn accept(&mut self) {
        self.write(None);
    }

    /// Records the refusal, unless the request has been accepted.
    pub(super) fn refuse(&mut self, refusal: Refusal) -> Refusal {
        self.write(Some(&refusal.reason));
        Refusal {
            request_id: self.summary.request_id.take(),
            ..refusal
        }
    }

    fn write(&mut self, reason: Option<&str>) {
        if !std::mem::replace(&mut self.is_written, true) {
            let Summary { method, tool, .. } = &self.summary;
            self.verifier.record(self.token, method, tool, reason);
        }
    }
}

/// Records the call as incomplete if the agent disconnected before it was sent or refused.
impl Drop for Record<'_> {
    fn drop(&mut self) {
        self.write(Some(INCOMPLETE.as_str()));
    }
}
