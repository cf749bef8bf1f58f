//! One refresh: probe, claim, send the refresh token, and report the outcome. The new tokens
//! reach this gateway's requests as they reach the others', from a node.

use std::time::Duration;

use bytes::Bytes;
use chancery_client::{
    reasons,
    v1::{self, AccountState, AccountStep},
};
use chancery_connection::account::{Binding, REFRESH_POSTPONED, Tokens, now_ms, update_request};
use chancery_oauth::{Grant, error_code, token_object};
use http::{Method, Response};
use tokio::time::Instant;

use super::{
    Context,
    endpoint::{Endpoint, Failure, summary},
    settle,
    view::{MAX_WAIT_MS, View},
};
use crate::{issued::retry_after, telemetry::Meters};

/// A server may close an older idle socket just as the request is written, which is ambiguous.
const MAX_IDLE: Duration = Duration::from_secs(1);

/// The code of RFC 6749, and those that Slack's `oauth.v2.access` sends with status 200.
const SERVER_ERRORS: [&str; 5] = [
    "server_error",
    "internal_error",
    "fatal_error",
    "request_timeout",
    "service_unavailable",
];

enum Outcome {
    Issued(Box<Tokens>),
    /// The refresh token will be sent again, but not before this time has passed.
    Retry(String, Option<Duration>),
    SignInNeeded(String),
}

/// Fails only before the claim, so a gateway that cannot reach the provider does not delay the others.
pub(super) async fn run(context: &Context, view: &View, meters: &Meters) -> Result<(), String> {
    let (current, key) = view.opened.as_ref().ok_or("the tokens cannot be opened")?;
    let mut request = update_request(&view.record, AccountStep::Claim);
    request.holder = getrandom::u64().map_err(|it| it.to_string())?;
    let outcome = if !current.tokens.refresh.is_empty() {
        match exchange(context, view, &current.tokens, &request).await {
            Ok(Some(outcome)) => outcome,
            Ok(None) => return Ok(()),
            Err(problem) => {
                // The other gateways get the time of one pause to succeed.
                if view.failure.is_some() {
                    report_unreachable(context, view, &problem).await;
                }
                return Err(problem);
            }
        }
    } else if view.record.state() == AccountState::SignedIn {
        let cause = "its access token has expired or was rejected, and it has no refresh token";
        Outcome::SignInNeeded(cause.to_owned())
    } else {
        // The API has accepted the token since, so the 401 had another cause.
        Outcome::Issued(Box::new(current.tokens.clone()))
    };
    let (step, counter) = match outcome {
        Outcome::Issued(tokens) => {
            let binding = Binding {
                generation: view.record.generation.saturating_add(1),
                ..view.binding()
            };
            match binding.seal(key, current.successor(*tokens)) {
                Ok(sealed) => {
                    request.tokens = Some(sealed);
                    (AccountStep::Commit, &meters.fetch_issued)
                }
                Err(_) => {
                    "the provider's tokens were too long to seal".clone_into(&mut request.detail);
                    (AccountStep::SignOut, &meters.fetch_refused)
                }
            }
        }
        Outcome::Retry(cause, wait) => {
            let backoff = Duration::from_secs(1 << view.record.attempt.min(6));
            let wait_ms = wait.unwrap_or_default().max(backoff).as_millis();
            request.wait_ms = u32::try_from(wait_ms)
                .unwrap_or(MAX_WAIT_MS)
                .min(MAX_WAIT_MS);
            request.detail = cause;
            (AccountStep::Release, &meters.fetch_unavailable)
        }
        Outcome::SignInNeeded(cause) => {
            request.detail = cause;
            (AccountStep::SignOut, &meters.fetch_refused)
        }
    };
    counter.increment(1);
    if step != AccountStep::Commit {
        tracing::warn!(
            connection = request.connection,
            cause = request.detail,
            ?step,
            "an account was not refreshed"
        );
    }
    request.set_step(step);
    settle(context, request).await;
    Ok(())
}

/// Claims the refresh token and sends it. `None` if this gateway is draining, or another was first.
async fn exchange(
    context: &Context,
    view: &View,
    tokens: &Tokens,
    claim: &v1::UpdateAccountRequest,
) -> Result<Option<Outcome>, String> {
    let prepare = async {
        // A failure would leave it unknown whether a rotating token was spent.
        if !is_reusable(view)
            && let Some(outage) = find_outage(context, view).await?
        {
            return Ok(Err(outage));
        }
        Ok::<_, String>(Ok(connect(context, view).await?))
    };
    let endpoint = match context
        .draining
        .run_until_cancelled(prepare)
        .await
        .transpose()?
    {
        Some(Ok(endpoint)) => endpoint,
        Some(Err(outage)) => return Ok(Some(outage)),
        None => return Ok(None),
    };
    let connected_at = Instant::now();
    match context.client.send(claim.clone()).await {
        Ok(_) => {}
        Err(error) if error.reason() == Some(reasons::ACCOUNT_CHANGED) => return Ok(None),
        // The claim may still be applied, unless a release makes it outdated.
        Err(_) => {
            let cause = "the cluster did not confirm a claim".to_owned();
            return Ok(Some(Outcome::Retry(cause, None)));
        }
    }
    let endpoint = (connected_at.elapsed() < MAX_IDLE).then_some(endpoint);
    let issued_ms = now_ms();
    let result = send(context, view, endpoint, tokens).await;
    Ok(Some(classify(result, view, tokens, issued_ms)))
}

/// Whether the provider tolerates a refresh token that has just been used.
fn is_reusable(view: &View) -> bool {
    matches!(view.setting("rotation"), Some("never" | "grace"))
}

/// A GET comes first, because providers log a POST without a token as a failed refresh. Some healthy
/// endpoints cannot handle a GET, so only the POST can show an outage.
async fn find_outage(context: &Context, view: &View) -> Result<Option<Outcome>, String> {
    // Some healthy servers answer an invalid request with 500 or 501.
    let is_up = |response: &Response<Bytes>| response.status().as_u16() < 502;
    let response = connect(context, view).await?.probe(Method::GET).await;
    if response.as_ref().is_ok_and(is_up) {
        return Ok(None);
    }
    let response = connect(context, view).await?.probe(Method::POST).await;
    let response = response.map_err(|_| "the provider did not answer".to_owned())?;
    Ok((!is_up(&response)).then(|| {
        let cause = format!("the token endpoint answered {}", summary(&response));
        Outcome::Retry(cause, retry_after(response.headers()))
    }))
}

/// Records for `doctor` and the console that this gateway cannot reach the provider. That can outdate
/// another gateway's claim, so it happens at most once in a generation, and sets no wait.
async fn report_unreachable(context: &Context, view: &View, problem: &str) {
    if view.record.detail.is_empty() {
        let mut request = update_request(&view.record, AccountStep::Release);
        let problem = problem.replace(|it: char| !it.is_ascii_graphic(), " ");
        request.detail = format!("a gateway cannot reach the token endpoint: {problem:.400}");
        // If this fails, the next attempt reports again.
        let _ = context.client.send(request).await;
    }
}

async fn connect(context: &Context, view: &View) -> Result<Endpoint, String> {
    Endpoint::connect(
        &context.dialer,
        view.setting("token-url").unwrap_or_default(),
    )
    .await
}

async fn send(
    context: &Context,
    view: &View,
    endpoint: Option<Endpoint>,
    tokens: &Tokens,
) -> Result<Response<Bytes>, Failure> {
    let endpoint = match endpoint {
        Some(endpoint) => endpoint,
        None => connect(context, view).await.map_err(|_| Failure::NotSent)?,
    };
    let mut form = Grant::RefreshToken(&tokens.refresh).form();
    form.extend(view.setting("resource").map(|it| ("resource", it)));
    let scope = view.setting("refresh-scope").and(view.setting("scope"));
    form.extend(scope.map(|it| ("scope", it)));
    endpoint.post(&tokens.client, &form).await
}

fn classify(
    result: Result<Response<Bytes>, Failure>,
    view: &View,
    sent: &Tokens,
    issued_ms: u64,
) -> Outcome {
    let wait = result
        .as_ref()
        .ok()
        .and_then(|it| retry_after(it.headers()));
    let uncertain = |cause: &str| uncertain(view, sent, cause, wait);
    let response = match result {
        Ok(response) => response,
        Err(Failure::NotSent) => {
            return Outcome::Retry("the provider was unreachable".to_owned(), None);
        }
        Err(Failure::MaybeProcessed) => return uncertain("the provider did not answer a refresh"),
    };
    let body = token_object(response.body(), view.setting("token-path"));
    if response.status().is_success()
        && let Some(tokens) = Tokens::parse(&body, &sent.client, issued_ms)
    {
        return Outcome::Issued(Box::new(tokens));
    }
    let cause = format!(
        "the provider answered a refresh with {}",
        summary(&response)
    );
    let is_fatal = |code: &str| {
        let mut codes = view.setting("fatal-errors").unwrap_or_default().split(' ');
        code == "invalid_grant" || codes.any(|it| it == code)
    };
    match (
        response.status().as_u16(),
        error_code(response.body()).as_deref(),
    ) {
        (_, Some(code)) if is_fatal(code) => Outcome::SignInNeeded(cause),
        (429, _)
        | (200..500 | 503, Some("temporarily_unavailable" | "slow_down" | "ratelimited")) => {
            Outcome::Retry(cause, wait)
        }
        (_, Some(code)) if SERVER_ERRORS.contains(&code) => uncertain(&cause),
        // GitHub and Slack report errors with status 200, and Atlassian and Auth0 with 403.
        (400 | 401, _)
        | (200..300, Some(_))
        | (403, Some("unauthorized_client" | "invalid_client" | "invalid_scope")) => {
            Outcome::SignInNeeded(cause)
        }
        (301 | 307 | 308 | 403..=407 | 421, _) => Outcome::Retry(cause, wait),
        // A proxy also answers 503 or 408 when it has forwarded a request and lost the response.
        _ => uncertain(&cause),
    }
}

/// The outcome of a refresh that may have spent the token. A provider that sees a spent token may
/// revoke the access token too, so by default the next attempt waits until that no longer works.
fn uncertain(view: &View, sent: &Tokens, cause: &str, wait: Option<Duration>) -> Outcome {
    if view.setting("rotation") == Some("strict") {
        return Outcome::SignInNeeded(format!("{cause}, and may have spent the refresh token"));
    }
    let left = Duration::from_millis(sent.expires_ms().saturating_sub(now_ms()));
    match is_reusable(view) || view.is_rejected() || left <= wait.unwrap_or_default() {
        true => Outcome::Retry(cause.to_owned(), wait),
        false => Outcome::Retry(format!("{cause}{REFRESH_POSTPONED}"), Some(left)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next_step(setting: &str, status: u16, code: &str) -> &'static str {
        let (name, value) = setting.split_once('=').unwrap();
        let mut view = View::default();
        view.spec.provider = Some(v1::Provider {
            kind: String::new(),
            settings: vec![v1::ProviderSetting {
                name: name.to_owned(),
                value: value.to_owned(),
            }],
        });
        let mut sent = Tokens::default();
        (sent.issued_ms, sent.lifetime_ms) = (now_ms(), Some(600_000));
        let body = Bytes::from(format!(r#"{{"error":"{code}"}}"#));
        let response = Response::builder().status(status).body(body).unwrap();
        match classify(Ok(response), &view, &sent, 0) {
            Outcome::Retry(_, None) => "retry",
            Outcome::Retry(_, Some(_)) => "retry at expiry",
            Outcome::SignInNeeded(_) => "sign in",
            Outcome::Issued(_) => "use",
        }
    }

    #[test]
    fn a_token_that_may_be_spent_does_not_endanger_a_working_access_token() {
        let uncertain = ["retry at expiry", "retry", "sign in"];
        for (status, code, expected) in [
            (429, "", ["retry"; 3]),
            (503, "temporarily_unavailable", ["retry"; 3]),
            (400, "temporarily_unavailable", ["retry"; 3]),
            (403, "", ["retry"; 3]),
            (403, "forbidden", ["retry"; 3]),
            (504, "temporarily_unavailable", uncertain),
            (503, "", uncertain),
            (500, "", uncertain),
            (303, "", uncertain),
            (408, "", uncertain),
            (200, "", uncertain),
            (200, "service_unavailable", uncertain),
            (403, "invalid_grant", ["sign in"; 3]),
            (403, "unauthorized_client", ["sign in"; 3]),
            (401, "invalid_client", ["sign in"; 3]),
            (200, "bad_refresh_token", ["sign in"; 3]),
        ] {
            let steps = ["scope=a", "rotation=grace", "rotation=strict"]
                .map(|setting| next_step(setting, status, code));
            assert_eq!(steps, expected, "{status} {code}");
        }
        assert_eq!(next_step("fatal-errors=a gone", 500, "gone"), "sign in");
    }
}
