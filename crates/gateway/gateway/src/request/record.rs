//! The call record of an admitted request. Each request gets exactly one.

use std::sync::Arc;

use chancery_client::{Accepted, Verifier};
use chancery_connection::Refusal;
use http::Method;

use crate::{
    connections::Connection,
    recording::{OpenRecord, Summary},
};

pub(super) struct Record<'a> {
    verifier: &'a Verifier,
    token: &'a Accepted,
    pub(super) connection: Option<Arc<Connection>>,
    pub(super) summary: Summary,
    open: Option<Box<OpenRecord>>,
    is_taken: bool,
}

impl<'a> Record<'a> {
    pub(super) fn new(verifier: &'a Verifier, token: &'a Accepted, method: &Method) -> Self {
        Self {
            verifier,
            token,
            connection: None,
            summary: Summary {
                method: method.as_str().to_owned(),
                ..Summary::default()
            },
            open: None,
            is_taken: false,
        }
    }

    /// The record itself. The first use builds it from the summary.
    pub(super) fn open(&mut self) -> &mut OpenRecord {
        let open = self.open.take().unwrap_or_else(|| Box::new(self.build()));
        self.open.insert(open)
    }

    /// Hands the record to a response that completes it later.
    pub(super) fn take(&mut self) -> OpenRecord {
        self.is_taken = true;
        self.open.take().map_or_else(|| self.build(), |open| *open)
    }

    fn build(&self) -> OpenRecord {
        OpenRecord::new(
            self.verifier,
            self.token,
            self.connection.as_ref(),
            &self.summary,
        )
    }

    pub(super) fn refuse(&mut self, refusal: Refusal) -> Refusal {
        if !self.is_taken {
            self.open().fail(&refusal.reason);
        }
        Refusal {
            request_id: self.summary.request_id.take(),
            ..refusal
        }
    }
}

/// Reports the call, even if the agent disconnected before it was sent or refused.
impl Drop for Record<'_> {
    fn drop(&mut self) {
        if !self.is_taken {
            drop(self.take());
        }
    }
}
