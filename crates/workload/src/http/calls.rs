//! `/calls`: takes the calls that a service reports after it has handled them.

use std::borrow::Cow;

use axum::{
    extract::{Request, State},
    response::{IntoResponse, Response},
};
use chancery_client::v1;
use chancery_credential::Audience;
use http::StatusCode;
use serde::Deserialize;

use super::{answer::Problem, body, question::unprocessable, verify::ready_verifier};
use crate::identities::Identities;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Body<'a> {
    #[serde(borrow)]
    tokens: Vec<TokenBody<'a>>,
    #[serde(default)]
    dropped: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TokenBody<'a> {
    #[serde(borrow)]
    resource: Cow<'a, str>,
    #[serde(borrow)]
    token: Cow<'a, str>,
    calls: Vec<CallBody>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CallBody {
    time_ms: Option<u64>,
    count: Option<u32>,
    method: Option<String>,
    tool: Option<String>,
    outcome: Outcome,
    reason: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Outcome {
    Accepted,
    Refused,
}

/// A parsed `/calls` request: the calls that a service handled, by token, and a dropped count.
pub(super) struct CallReport<'a> {
    tokens: Vec<(Audience, Cow<'a, str>, Vec<v1::CallCount>)>,
    dropped: u64,
}

impl<'a> CallReport<'a> {
    pub(super) fn parse(json: &'a [u8]) -> Result<Self, Problem> {
        // Omit the parser's own message, which could quote a misplaced token.
        let body: Body<'a> = serde_json::from_slice(json).map_err(|why| {
            unprocessable(format!(
                "the JSON request body is not a report of calls (line {}, column {}): see \
                 docs/guides/workload-agent.md",
                why.line(),
                why.column()
            ))
        })?;
        let token = |sent: TokenBody<'a>| {
            let audience = sent.resource.parse();
            let audience = audience
                .map_err(|why| unprocessable(format!("the `resource` field is invalid: {why}")))?;
            let calls = sent.calls.into_iter().map(Into::into).collect();
            Ok((audience, sent.token, calls))
        };
        let tokens = body.tokens.into_iter().map(token);
        Ok(Self {
            tokens: tokens.collect::<Result<_, Problem>>()?,
            dropped: body.dropped,
        })
    }
}

impl From<CallBody> for v1::CallCount {
    fn from(sent: CallBody) -> Self {
        let outcome = match sent.outcome {
            Outcome::Accepted => v1::CallOutcome::Accepted,
            Outcome::Refused => v1::CallOutcome::Refused,
        };
        Self {
            time_ms: sent.time_ms.unwrap_or(0),
            span_ms: 0,
            count: sent.count.unwrap_or(1),
            method: sent.method.unwrap_or_default(),
            tool: sent.tool.unwrap_or_default(),
            outcome: outcome.into(),
            reason: sent.reason.unwrap_or_default(),
        }
    }
}

pub(super) async fn calls(State(identities): State<Identities>, request: Request) -> Response {
    let answer = async {
        let body = body::read(request, "application/json").await?;
        let report = CallReport::parse(&body)?;
        // Without the signing keys, the calls would be recorded without their agents.
        let verifier = ready_verifier(&identities).await?;
        for (audience, token, calls) in &report.tokens {
            verifier.record_calls(audience, Some(token), calls);
        }
        verifier.record_dropped_calls(report.dropped);
        Ok::<_, Problem>(StatusCode::NO_CONTENT)
    };
    answer.await.into_response()
}
