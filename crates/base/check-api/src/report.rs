//! Parses the calls that a service reports after it has handled them.

use std::{borrow::Cow, num::NonZeroU64};

use chancery_credential::Audience;
use chancery_wire::v1;
use serde::Deserialize;

use crate::{Problem, unprocessable};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Body<'a> {
    #[serde(borrow)]
    tokens: Vec<TokenBody<'a>>,
    #[serde(default)]
    dropped: u64,
    number: Option<ReportNumber>,
}

/// The place of a report among those of its process. The workload agent ignores it.
#[derive(Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReportNumber {
    /// A random number that identifies the process.
    pub process: u64,
    /// The report's number within the process, from 1.
    pub sequence: NonZeroU64,
    /// Promises another report within five seconds.
    #[serde(rename = "open")]
    pub is_open: bool,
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
pub struct CallReport<'a> {
    /// Each token, with its audience and its calls.
    pub tokens: Vec<(Audience, Cow<'a, str>, Vec<v1::CallCount>)>,
    /// How many calls the service could not report.
    pub dropped: u64,
    /// Present if the service numbers its reports.
    pub number: Option<ReportNumber>,
}

impl<'a> CallReport<'a> {
    /// Parses the body of `/calls`.
    pub fn parse(json: &'a [u8]) -> Result<Self, Problem> {
        // Omit the parser's own message, which could quote a misplaced token.
        let body: Body<'a> = serde_json::from_slice(json).map_err(|why| {
            unprocessable(format!(
                "the JSON request body is not a report of calls (line {}, column {}): see \
                 docs/reference/workload-api.md",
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
            number: body.number,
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
