//! The call record of an admitted request. Each request gets exactly one.

use chancery_client::{Accepted, Verifier};
use chancery_connection::Refusal;
use http::Method;
use serde_json::Value;

use crate::refusals::INCOMPLETE;

pub(super) struct Record<'a> {
    verifier: &'a Verifier,
    token: &'a Accepted,
    /// The HTTP method, `WEBSOCKET`, or the JSON-RPC method.
    pub(super) method: String,
    /// The matched rule or the MCP tool, and never a path.
    pub(super) tool: String,
    /// The id of a JSON-RPC request, for its refusal.
    pub(super) request_id: Option<Box<Value>>,
    is_written: bool,
}

impl<'a> Record<'a> {
    pub(super) fn new(verifier: &'a Verifier, token: &'a Accepted, method: &Method) -> Self {
        Self {
            verifier,
            token,
            method: method.as_str().to_owned(),
            tool: String::new(),
            request_id: None,
            is_written: false,
        }
    }

    /// Records that the request goes to the upstream server, whatever becomes of it there.
    pub(super) fn accept(&mut self) {
        self.write(None);
    }

    /// Records the refusal, unless the request has been accepted.
    pub(super) fn refuse(&mut self, refusal: Refusal) -> Refusal {
        self.write(Some(&refusal.reason));
        Refusal {
            request_id: self.request_id.take(),
            ..refusal
        }
    }

    fn write(&mut self, reason: Option<&str>) {
        if !std::mem::replace(&mut self.is_written, true) {
            (self.verifier).record(self.token, &self.method, &self.tool, reason);
        }
    }
}

/// The agent has left before its request was sent.
impl Drop for Record<'_> {
    fn drop(&mut self) {
        self.write(Some(INCOMPLETE.as_str()));
    }
}
