//! A validated `ListCallsRequest`.

use chancery_wire::v1::{self, CallOutcome};
use thiserror::Error;

use crate::{
    index::{Field, Term, Times},
    page::Key,
};

const DEFAULT_PERIOD_MS: u64 = 3_600_000;
const DEFAULT_PAGE: usize = 100;
const MAX_PAGE: usize = 2_000;

/// The field of a request that is invalid, and why.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("{why}")]
pub struct InvalidQuery {
    /// The field's name.
    pub field: &'static str,
    /// What a valid value of the field looks like, as an error message.
    pub why: &'static str,
}

/// A validated search of the call log: its filters, page size and starting position.
#[derive(Debug, Clone)]
pub struct Query {
    pub(crate) request: v1::ListCallsRequest,
    pub(crate) page_size: usize,
    /// Only records with a lower key are listed.
    pub(crate) before: Key,
}

impl Query {
    /// Validates a request, and fills in its defaults.
    ///
    /// # Errors
    /// The first invalid field.
    pub fn new(mut request: v1::ListCallsRequest, now_ms: u64) -> Result<Self, InvalidQuery> {
        let invalid = |field, why| Err(InvalidQuery { field, why });
        let page_size = match request.page_size as usize {
            0 => DEFAULT_PAGE,
            size @ 1..=MAX_PAGE => size,
            _ => return invalid("page_size", "the maximum is 2000"),
        };
        if !request.principal.is_empty() && !request.principal.starts_with("spiffe://") {
            return invalid("principal", "expected a SPIFFE ID");
        }
        if !request.outcomes.iter().all(|it| (1..=3).contains(it)) {
            return invalid("outcomes", "expected accepted, refused or throttled");
        }
        request.outcomes.sort_unstable();
        request.outcomes.dedup();
        let mut before = Key::first_at(match request.until_ms {
            0 => u64::MAX,
            until_ms => until_ms,
        });
        if !request.page_token.is_empty() {
            let Some((since_ms, key)) = Key::of_page_token(&request.page_token) else {
                return invalid("page_token", "expected a response's `next_page_token`");
            };
            // The default period must not move between pages.
            request.since_ms = request.since_ms.max(since_ms);
            before = before.min(key);
        }
        if request.since_ms == 0 {
            request.since_ms = now_ms.saturating_sub(DEFAULT_PERIOD_MS).max(1);
        }
        Ok(Self {
            request,
            page_size,
            before,
        })
    }

    /// The validated request with `since_ms` filled in, to be forwarded to other nodes.
    #[must_use]
    pub const fn request(&self) -> &v1::ListCallsRequest {
        &self.request
    }

    /// Whether this page lists a gap that was noticed at `time_ms`.
    #[must_use]
    pub fn lists_gap_at(&self, time_ms: u64) -> bool {
        self.request.page_token.is_empty()
            && (self.request.since_ms..=self.last_ms()).contains(&time_ms)
    }

    /// The latest time that this page can list.
    pub(crate) fn last_ms(&self) -> u64 {
        let is_excluded = self.before == Key::first_at(self.before.time_ms);
        self.before.time_ms.saturating_sub(is_excluded.into())
    }

    pub(crate) fn overlaps(&self, times: Times) -> bool {
        times.last_ms >= self.request.since_ms
            && times.first_ms <= self.last_ms()
            && times.received_ms >= self.request.received_since_ms
    }

    /// The most selective filter that the index supports, with text that a match must contain.
    pub(crate) fn term(&self) -> Option<(Term, &str)> {
        let request = &self.request;
        let accepted = CallOutcome::Accepted as i32;
        let excludes_accepted =
            !request.outcomes.is_empty() && !request.outcomes.contains(&accepted);
        let text = |field, value| (!str::is_empty(value)).then_some((field, value));
        let (field, value) = text(Field::Token, request.token_id.as_str())
            .or(text(Field::Principal, request.principal.as_str()))
            .or(excludes_accepted.then_some((Field::NotAccepted, "")))
            .or(text(Field::Tool, request.tool.as_str()))
            .or(text(Field::Audience, request.audience.as_str()))?;
        Some((Term::new(field, value.as_bytes()), value))
    }

    pub(crate) fn matches_token(&self, token: &v1::CallToken) -> bool {
        let request = &self.request;
        (is_unset_or(&request.principal, &token.subject)
            || token.actors.contains(&request.principal))
            && is_unset_or(&request.token_id, &token.token_id)
            && is_unset_or(&request.audience, &token.audience)
    }

    pub(crate) fn matches_call(&self, call: &v1::CallCount) -> bool {
        let request = &self.request;
        call.time_ms >= request.since_ms
            && is_unset_or(&request.tool, &call.tool)
            && (request.outcomes.is_empty() || request.outcomes.contains(&call.outcome))
    }
}

fn is_unset_or(filter: &str, value: &str) -> bool {
    filter.is_empty() || filter == value
}
