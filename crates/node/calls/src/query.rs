//! A validated `ListCallsRequest`.

use chancery_wire::{
    UNKNOWN_OPERATION,
    v1::{self, CallOutcome},
};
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
    filter: v1::CallFilter,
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
            filter: v1::CallFilter::default(),
            page_size,
            before,
        })
    }

    /// Adds filters on the details.
    #[must_use]
    pub fn with_filter(mut self, filter: v1::CallFilter) -> Self {
        self.filter = filter;
        self
    }

    /// The filters on the details.
    #[must_use]
    pub const fn filter(&self) -> &v1::CallFilter {
        &self.filter
    }

    /// Text that the stored entry of every match contains. It may be empty.
    #[must_use]
    pub fn required_text(&self) -> &str {
        self.term().map_or("", |(_, text)| text)
    }

    /// Whether a record is in the period, and passes every filter.
    #[must_use]
    pub fn matches(&self, record: &v1::DetailedRecord) -> bool {
        let Some(token) = &record.token else {
            return false;
        };
        self.matches_token(token)
            && record.calls.as_ref().is_some_and(|call| {
                call.time_ms <= self.last_ms()
                    && self.has_outcome(call.outcome)
                    && self.is_candidate(token, call, record.details.as_ref())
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

    /// Whether a call matches, or replaces a pending record that does. A pending call is accepted, but
    /// can still be refused.
    pub(crate) fn is_candidate(
        &self,
        token: &v1::CallToken,
        call: &v1::CallCount,
        details: Option<&v1::CallDetails>,
    ) -> bool {
        let was_pending = details.is_some_and(|it| it.number != 0);
        call.time_ms >= self.request.since_ms
            && is_unset_or(&self.request.tool, &call.tool)
            && (self.has_outcome(call.outcome)
                || was_pending && self.has_outcome(CallOutcome::Accepted as i32))
            && (!self.filter.only_changes
                || details.map_or_else(|| may_be_change(token, call), |it| it.is_change))
            && match self.filter.only_uncertain() {
                true => !self.matches_details(details) && self.may_match(token, call, details),
                false => self.matches_details(details),
            }
    }

    fn has_outcome(&self, outcome: i32) -> bool {
        self.request.outcomes.is_empty() || self.request.outcomes.contains(&outcome)
    }

    fn matches_details(&self, details: Option<&v1::CallDetails>) -> bool {
        let filter = &self.filter;
        let is_match = |operation: &v1::CallOperation| {
            (filter.operation.is_empty() || matches_pattern(&filter.operation, &operation.name))
                && filter.resources.iter().all(|wanted| {
                    operation.resources.iter().any(|it| {
                        it.name == wanted.name && matches_pattern(&wanted.value, &it.value)
                    })
                })
        };
        filter.operation.is_empty() && filter.resources.is_empty()
            || details.is_some_and(|it| it.has_more_operations || it.all_operations().any(is_match))
    }

    /// Whether an accepted call could match the operation and the resources, if all were known.
    fn may_match(
        &self,
        token: &v1::CallToken,
        call: &v1::CallCount,
        details: Option<&v1::CallDetails>,
    ) -> bool {
        let Some(details) = details else {
            return may_be_change(token, call);
        };
        let filter = &self.filter;
        let may_have = |operation: &v1::CallOperation, wanted: &v1::CallResource| {
            let found = operation.resources.iter().find(|it| it.name == wanted.name);
            found.map_or(operation.name == UNKNOWN_OPERATION, |it| {
                let known = format!("{}*", it.value);
                matches_pattern(&wanted.value, &it.value)
                    || it.is_inexact && matches_pattern(&known, &wanted.value)
            })
        };
        let may_be = |operation: &v1::CallOperation| {
            (filter.operation.is_empty()
                || operation.name == UNKNOWN_OPERATION
                || matches_pattern(&filter.operation, &operation.name))
                && filter
                    .resources
                    .iter()
                    .all(|wanted| may_have(operation, wanted))
        };
        let is_blank = details.is_unclassified() && details.probable_operations.is_empty();
        call.outcome() == CallOutcome::Accepted
            && (is_blank || details.all_operations().any(may_be))
    }
}

/// Classifies a call without details by its method.
fn may_be_change(token: &v1::CallToken, call: &v1::CallCount) -> bool {
    let is_read = match call.method.as_str() {
        "GET" | "HEAD" | "OPTIONS" | "initialize" | "ping" => true,
        method => method.contains('/') && method != "tools/call",
    };
    !is_read && call.outcome() == CallOutcome::Accepted && token.audience.starts_with("connection:")
}

fn matches_pattern(pattern: &str, value: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => value
            .get(..prefix.len())
            .is_some_and(|it| it.eq_ignore_ascii_case(prefix)),
        None => value.eq_ignore_ascii_case(pattern),
    }
}

fn is_unset_or(filter: &str, value: &str) -> bool {
    filter.is_empty() || filter == value
}
