//! Makes the test's call, and checks the host, the key and metering by it.

use std::time::Duration;

use chancery_client::{Client, Minted, reasons, v1};
use chancery_connection::{
    ApiKind, CallError, GatewayCaller,
    account::has_account,
    api_kind,
    digest::{dollars, search},
    error_message, has_credential,
    provider::Kind,
};
use http::{Response, StatusCode, header};
use serde::Serialize;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::{
    TestView,
    requests::{Action, Call, Probe, small_model},
};
use crate::Failure;

const HOST_FAULTS: [&str; 3] = [
    reasons::ADDRESS_NOT_ALLOWED,
    reasons::UPSTREAM_UNREACHABLE,
    reasons::UPSTREAM_FAILED,
];
/// Gateways report their calls about once a second.
const RECORD_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Verdict {
    Ok,
    Failed,
    /// The call does not show whether it works.
    Unknown,
}

#[derive(Serialize)]
pub struct Check {
    #[serde(rename = "check")]
    name: &'static str,
    result: Verdict,
    detail: String,
    #[serde(skip)]
    next: String,
}

impl Check {
    fn new(name: &'static str, result: Verdict, detail: impl Into<String>) -> Self {
        Self {
            name,
            result,
            detail: detail.into(),
            next: String::new(),
        }
    }

    fn failed(name: &'static str, detail: impl Into<String>, next: impl Into<String>) -> Self {
        Self {
            next: next.into(),
            ..Self::new(name, Verdict::Failed, detail)
        }
    }

    pub fn of_gateway(view: &TestView, connection: &str) -> Self {
        let place = format!("{} at {}", view.gateway, view.address);
        match &view.error {
            Some(error) if view.is_provider_down => Self::failed(
                "gateway",
                format!("{place}: {error}"),
                "check the provider's status, and try again",
            ),
            Some(error) => Self::failed(
                "gateway",
                format!("{place}: {error}"),
                check_settings(connection),
            ),
            None => Self::new("gateway", Verdict::Ok, place),
        }
    }

    pub fn failure(&self) -> Option<Failure> {
        (self.result == Verdict::Failed).then(|| {
            let message = format!("the {} check failed: {}", self.name, self.detail);
            Failure::needs_attention(message).next(&self.next)
        })
    }
}

pub fn check_settings(connection: &str) -> String {
    format!(
        "compare the provider's configuration with `chancery connection show {connection}`, and run \
         `chancery doctor`"
    )
}

pub async fn run(
    probe: &Probe<'_>,
    caller: GatewayCaller<'_>,
    tokens: &[Minted],
    operator: &Client,
) -> Vec<Check> {
    if Kind::of(probe.spec) == Some(Kind::Aws) {
        let detail = "STS issued a session, and no other service was called";
        return vec![Check::new("key", Verdict::Ok, detail)];
    }
    let mut checks = Vec::new();
    let mut send = async |call: &Call| {
        let (found, body) = validate(probe, call, exchange(probe, caller, tokens, call).await);
        checks = found;
        body
    };
    let model = match &probe.action {
        Action::Known(call) | Action::Guess(call) => {
            send(call).await;
            return checks;
        }
        Action::Generate(Some(model)) => Some(model.clone()),
        Action::Generate(None) => {
            (send(&probe.list_models()).await).and_then(|it| small_model(&it))
        }
    };
    let is_answered = match &model {
        Some(model) => send(&probe.generate(model)).await.is_some(),
        None => false,
    };
    checks.push(match model.filter(|_| is_answered) {
        Some(model) => metering(operator, tokens, &model).await,
        None => Check::new(
            "metering",
            Verdict::Unknown,
            "no model answered; --model chooses one",
        ),
    });
    checks
}

/// Asks for usage first. Some compatible servers refuse that option.
async fn exchange(
    probe: &Probe<'_>,
    caller: GatewayCaller<'_>,
    tokens: &[Minted],
    call: &Call,
) -> Result<Response<Vec<u8>>, CallError> {
    if let Some(call) = call.asking_for_usage() {
        let response = send_allowed(probe, caller, tokens, &call).await?;
        if !matches!(response.status().as_u16(), 400 | 422) {
            return Ok(response);
        }
    }
    send_allowed(probe, caller, tokens, call).await
}

/// Sends the call with the first token that allows it.
async fn send_allowed(
    probe: &Probe<'_>,
    caller: GatewayCaller<'_>,
    tokens: &[Minted],
    call: &Call,
) -> Result<Response<Vec<u8>>, CallError> {
    let mut result = Err(CallError::NoAnswer("the agent has no token".to_owned()));
    for Minted { token, .. } in tokens {
        let request = probe.request(call);
        let request = request.map_err(|it| CallError::NoAnswer(it.to_string()))?;
        result = GatewayCaller { token, ..caller }
            .call(request.map(Into::into))
            .await;
        if !matches!(&result, Err(CallError::Refused { reason, .. }) if reason == reasons::CALL_NOT_GRANTED)
        {
            break;
        }
    }
    Ok(result?.map(Into::into))
}

/// The checks that a response decides, and its body if the call succeeded.
fn validate(
    probe: &Probe<'_>,
    call: &Call,
    response: Result<Response<Vec<u8>>, CallError>,
) -> (Vec<Check>, Option<Vec<u8>>) {
    let (spec, name) = (probe.spec, &probe.spec.name);
    let response = match response {
        Ok(response) => response,
        Err(error) => {
            let check = match &error {
                CallError::Refused { reason, .. } if HOST_FAULTS.contains(&&**reason) => "host",
                CallError::Refused { .. } => "call",
                CallError::NoAnswer(_) => "host",
            };
            // A gateway's other refusals name their own remedy.
            let next = match check {
                "host" => format!(
                    "check the host in `chancery connection show {name}`, and the gateway's network"
                ),
                _ if call.path.ends_with("/models") => {
                    "with --model, the test does not list the models".to_owned()
                }
                _ => String::new(),
            };
            return (vec![Check::failed(check, error.to_string(), next)], None);
        }
    };
    let (status, kind) = (response.status(), api_kind(spec));
    let json: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let message = error_message(response.body()).map(|it| format!(": {it:.300}"));
    let path = call.path.split('?').next().unwrap_or_default();
    let answer = format!(
        "{} {path} answered {status}{}",
        call.method(),
        message.unwrap_or_default()
    );
    let is_page = (response.headers().get(header::CONTENT_TYPE))
        .is_some_and(|it| it.as_bytes().starts_with(b"text/html"));
    let is_guess = matches!(probe.action, Action::Guess(_));
    // Slack reports errors with status 200, and Gemini a wrong key with 400.
    let is_rejected = status == StatusCode::UNAUTHORIZED
        || kind == ApiKind::Slack && json.get("ok") == Some(&Value::Bool(false))
        || json
            .pointer("/error/details/0/reason")
            .is_some_and(|it| it == "API_KEY_INVALID");
    // A server with a newer protocol declines `initialize`, once it has checked the key.
    let is_accepted = status.is_success() && !is_page
        || kind == ApiKind::Mcp
            && status == StatusCode::BAD_REQUEST
            && json.get("jsonrpc").is_some();
    let mut checks = vec![Check::new("host", Verdict::Ok, &probe.host)];
    if is_rejected || status == StatusCode::FORBIDDEN && !is_guess {
        let command = if has_account(spec) { "login" } else { "rotate" };
        let next = match is_rejected {
            true => format!("run `chancery connection {command} {name}`"),
            false => {
                "check the key's permissions, or try another call with --model or --path".to_owned()
            }
        };
        checks.push(Check::failed("key", answer, next));
    } else if is_guess {
        let detail = format!("{answer}. Give --path with a path that needs the key");
        checks.push(Check::new("key", Verdict::Unknown, detail));
    } else if is_accepted {
        let name = if has_credential(spec) { "key" } else { "call" };
        checks.push(Check::new(name, Verdict::Ok, answer));
        return (checks, Some(response.into_body()));
    } else {
        let page = if is_page { ", with a web page" } else { "" };
        let next = match status.as_u16() {
            402 | 429 => "check the account's credit and rate limits at the provider".to_owned(),
            500.. => "check the provider's status, and try again".to_owned(),
            _ => format!(
                "check the URL in `chancery connection show {name}`, or try another call with --model or --path"
            ),
        };
        checks.push(Check::failed("call", format!("{answer}{page}"), next));
    }
    (checks, None)
}

async fn metering(operator: &Client, tokens: &[Minted], model: &str) -> Check {
    let usage = match recorded_usage(operator, tokens).await {
        Ok(usage) => usage,
        Err(why) => {
            let next = "run `chancery doctor`, and check that your role may read the call log";
            return Check::failed("metering", why, next);
        }
    };
    if usage.is_estimate {
        let detail =
            format!("the answer of {model} reported no usage, so budgets charge estimates");
        return Check::failed("metering", detail, "turn on usage reporting at the server");
    }
    let input = usage.input_tokens + usage.cached_tokens + usage.cache_write_tokens;
    let cost = usage
        .cost_nanodollars
        .map_or_else(|| "no price yet".to_owned(), dollars);
    let detail = format!(
        "{model}: {input} input and {} output tokens, {cost}",
        usage.output_tokens
    );
    Check::new("metering", Verdict::Ok, detail)
}

async fn recorded_usage(operator: &Client, tokens: &[Minted]) -> Result<v1::CallUsage, String> {
    let deadline = Instant::now() + RECORD_TIMEOUT;
    while Instant::now() < deadline {
        for token in tokens {
            let query = v1::ListCallsRequest {
                token_id: token.token_id.clone(),
                ..v1::ListCallsRequest::default()
            };
            let page = search(operator, query, v1::CallFilter::default()).await;
            let mut records = page.map_err(|it| it.to_string())?.records.into_iter();
            if let Some(usage) = records.find_map(|it| it.details?.usage) {
                return Ok(usage);
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    Err("the call log has no usage for the call".to_owned())
}
