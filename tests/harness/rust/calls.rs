//! Builds, sends and lists call log reports without the SDK's reporter.

use std::time::{SystemTime, UNIX_EPOCH};

use chancery_client::{
    Client, Error, Idempotence,
    v1::{self, call_service_client::CallServiceClient},
};

use crate::agent::AUDIENCE;

/// Milliseconds since the Unix epoch.
#[must_use]
pub fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    now.as_millis().try_into().unwrap()
}

/// Builds a call log entry for one accepted call of `tool` by `agent` at [`AUDIENCE`], dated now.
#[must_use]
pub fn entry(agent: &str, token_id: &str, tool: &str) -> v1::TokenCalls {
    v1::TokenCalls {
        token: Some(v1::CallToken {
            audience: AUDIENCE.to_owned(),
            token_id: token_id.to_owned(),
            subject: agent.to_owned(),
            ..v1::CallToken::default()
        }),
        calls: vec![v1::CallCount {
            time_ms: now_ms(),
            count: 1,
            method: "tools/call".to_owned(),
            tool: tool.to_owned(),
            outcome: v1::CallOutcome::Accepted.into(),
            ..v1::CallCount::default()
        }],
    }
}

/// Builds a call log entry for one call of `agent` to a model, dated now.
#[must_use]
pub fn model_call(agent: &str, token_id: &str) -> v1::DetailedCalls {
    let mut usage = v1::CallUsage::default();
    (usage.model, usage.input_tokens, usage.output_tokens) = ("gpt-5".to_owned(), 1_000, 300);
    v1::DetailedCalls {
        token: Some(v1::CallToken {
            audience: "connection:models".to_owned(),
            token_id: token_id.to_owned(),
            subject: agent.to_owned(),
            ..v1::CallToken::default()
        }),
        calls: vec![v1::DetailedCall {
            time_ms: now_ms(),
            count: 1,
            method: "POST".to_owned(),
            outcome: v1::CallOutcome::Accepted.into(),
            details: Some(v1::CallDetails {
                host: "api.example".to_owned(),
                path: "/v1/chat/completions".to_owned(),
                usage: Some(usage),
                ..v1::CallDetails::default()
            }),
            ..v1::DetailedCall::default()
        }],
    }
}

/// The number of model calls in the spending totals; `None` if the node cannot answer yet.
pub async fn counted_model_calls(operator: &Client) -> Option<u64> {
    let sums = operator.send(v1::ListSpendingRequest::default()).await;
    Some(sums.ok()?.total.map_or(0, |total| total.calls))
}

/// Builds a call report with this sequence number.
#[must_use]
pub fn batch(sequence: u64, tokens: Vec<v1::TokenCalls>) -> v1::ReportCallsRequest {
    v1::ReportCallsRequest {
        process: 1,
        sequence,
        time_ms: now_ms(),
        tokens,
        dropped: 0,
    }
}

/// Sends a batch of call log entries with `ReportCalls`.
///
/// # Errors
/// Returns the SDK's error if the call fails.
pub async fn report(
    client: &Client,
    batch: &v1::ReportCallsRequest,
) -> Result<v1::ReportCallsResponse, Error> {
    let send = |attempt| {
        let batch = batch.clone();
        async move { CallServiceClient::new(attempt).report_calls(batch).await }
    };
    client.call(Idempotence::Repeatable, send).await
}

/// Fetches all pages of a call log query, and merges them into one response.
///
/// # Panics
/// When a page fails.
pub async fn list(client: &Client, mut request: v1::ListCallsRequest) -> v1::ListCallsResponse {
    let mut all = client.list_calls(request.clone()).await.unwrap();
    while !all.next_page_token.is_empty() {
        request.page_token = all.next_page_token;
        let page = client.list_calls(request.clone()).await.unwrap();
        all.records.extend(page.records);
        all.unanswered_nodes.extend(page.unanswered_nodes);
        all.next_page_token = page.next_page_token;
    }
    all.unanswered_nodes.dedup();
    all
}
