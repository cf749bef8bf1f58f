//! Turns stored calls into records. A call that is recorded in advance is stored twice: as pending,
//! and with its result. Both have the same key, and the result replaces the pending record.

use chancery_wire::v1;

use crate::{batch::batch_id, page::Key};

/// The batch that a call was reported in.
pub(crate) struct Origin<'a> {
    reporter: &'a str,
    process: u64,
    batch: u128,
}

impl<'a> Origin<'a> {
    pub(crate) fn new(reporter: &'a str, process: u64, sequence: u64) -> Self {
        Self {
            reporter,
            process,
            batch: batch_id(reporter, process, sequence),
        }
    }

    /// The key of the call at `position` in the batch's entry number `token`.
    pub(crate) fn key(&self, token: u32, position: u16, call: &v1::DetailedCall) -> Key {
        let (batch, position) = match call.details.as_ref().map_or(0, |it| it.number) {
            0 => (self.batch, (token << 16) | u32::from(position)),
            // No batch is large enough to have this position.
            number => (batch_id(self.reporter, self.process, number), u32::MAX),
        };
        Key {
            time_ms: call.time_ms,
            batch,
            position,
        }
    }
}

pub(crate) fn split(call: v1::DetailedCall) -> (v1::CallCount, Option<v1::CallDetails>) {
    let v1::DetailedCall {
        time_ms,
        span_ms,
        count,
        method,
        tool,
        outcome,
        reason,
        details,
    } = call;
    (
        v1::CallCount {
            time_ms,
            span_ms,
            count,
            method,
            tool,
            outcome,
            reason,
        },
        details,
    )
}

pub(crate) fn is_pending(details: Option<&v1::CallDetails>) -> bool {
    details.is_some_and(|it| it.is_pending)
}

/// An entry without details and pending records, in which each call therefore counts once.
#[must_use]
pub fn countable(entry: v1::DetailedCalls) -> v1::TokenCalls {
    let calls = entry
        .calls
        .into_iter()
        .filter(|it| !is_pending(it.details.as_ref()));
    v1::TokenCalls {
        token: entry.token,
        calls: calls.map(|it| split(it).0).collect(),
    }
}

/// A page as `ListCalls` returns it.
#[must_use]
pub fn without_details(page: v1::SearchCallsResponse) -> v1::ListCallsResponse {
    let records = page.records.into_iter().map(|it| v1::CallRecord {
        id: it.id,
        token: it.token,
        calls: it.calls,
        reporter: it.reporter,
    });
    v1::ListCallsResponse {
        records: records.collect(),
        next_page_token: page.next_page_token,
        gaps: page.gaps,
        unanswered_nodes: page.unanswered_nodes,
        now_ms: page.now_ms,
    }
}
