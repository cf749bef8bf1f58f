//! One refresh: probe, claim, send the refresh token once, and report the outcome. The new tokens
//! reach this gateway's requests as they reach the others', from a node.

use std::time::Duration;

use bytes::Bytes;
use chancery_client::api::{self, AccountState, AccountStep};
use chancery_connection::account::{
    ACCOUNT_CHANGED, Binding, Tokens, error_code, now_ms, update_request,
};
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

enum Outcome {
    Issued(Box<Tokens>),
    /// The refresh token is still good. The provider may have said when to try again.
    Unspent(String, Option<Duration>),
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
        Outcome::Unspent(cause, wait) => {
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
    claim: &api::UpdateAccountRequest,
) -> Result<Option<Outcome>, String> {
    let is_reusable = view.setting("rotation") == Some("never");
    let prepare = async {
        // Sending a rotating token into an outage would cost a sign-in.
        if !is_reusable && let Some(outage) = find_outage(context, view).await? {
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
        Err(error) if error.reason() == Some(ACCOUNT_CHANGED) => return Ok(None),
        // The claim may still be applied, unless a release makes it outdated.
        Err(_) => {
            let cause = "the cluster did not confirm a claim".to_owned();
            return Ok(Some(Outcome::Unspent(cause, None)));
        }
    }
    let endpoint = (connected_at.elapsed() < MAX_IDLE).then_some(endpoint);
    let issued_ms = now_ms();
    let result = send(context, view, endpoint, tokens).await;
    Ok(Some(classify(result, tokens, issued_ms, is_reusable)))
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
        Outcome::Unspent(cause, retry_after(response.headers()))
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
    let mut form = vec![
        ("grant_type", "refresh_token"),
        ("refresh_token", tokens.refresh.as_str()),
    ];
    form.extend(view.setting("resource").map(|it| ("resource", it)));
    endpoint.post(&tokens.client, &form).await
}

fn classify(
    result: Result<Response<Bytes>, Failure>,
    sent: &Tokens,
    issued_ms: u64,
    is_reusable: bool,
) -> Outcome {
    let wait = result
        .as_ref()
        .ok()
        .and_then(|it| retry_after(it.headers()));
    let uncertain = |cause: &str| match is_reusable {
        true => Outcome::Unspent(cause.to_owned(), wait),
        false => Outcome::SignInNeeded(format!("{cause}, and may have spent the refresh token")),
    };
    let response = match result {
        Ok(response) => response,
        Err(Failure::NotSent) => {
            return Outcome::Unspent("the provider was unreachable".to_owned(), None);
        }
        Err(Failure::MaybeProcessed) => return uncertain("the provider did not answer a refresh"),
    };
    if response.status().is_success()
        && let Some(tokens) = Tokens::parse(response.body(), &sent.client, issued_ms)
    {
        return Outcome::Issued(Box::new(tokens));
    }
    let cause = format!(
        "the provider answered a refresh with {}",
        summary(&response)
    );
    match (
        response.status().as_u16(),
        error_code(response.body()).as_deref(),
    ) {
        (_, Some("invalid_grant")) => Outcome::SignInNeeded(cause),
        (429, _) | (200..500 | 503, Some("temporarily_unavailable" | "slow_down")) => {
            Outcome::Unspent(cause, wait)
        }
        (_, Some("server_error" | "internal_error")) => uncertain(&cause),
        // GitHub and Slack report errors with status 200.
        (400 | 401, _) | (200..300, Some(_)) => Outcome::SignInNeeded(cause),
        (301 | 307 | 308 | 403..=407 | 421, _) => Outcome::Unspent(cause, wait),
        // A proxy also answers 503 or 408 when it has forwarded a request and lost the response.
        _ => uncertain(&cause),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refresh_token_is_sent_again_only_if_it_was_not_spent() {
        // Whether it is sent again if the provider rotates refresh tokens, and if it does not.
        for (status, body, expected) in [
            (429_u16, "", [true, true]),
            (503, r#"{"error":"temporarily_unavailable"}"#, [true, true]),
            (504, r#"{"error":"temporarily_unavailable"}"#, [false, true]),
            (503, "", [false, true]),
            (303, "", [false, true]),
            (408, "", [false, true]),
            (409, "", [false, true]),
            (403, "<html>", [true, true]),
            (400, r#"{"error":"temporarily_unavailable"}"#, [true, true]),
            (500, "", [false, true]),
            (504, "", [false, true]),
            (200, "{", [false, true]),
            (403, r#"{"error":"invalid_grant"}"#, [false, false]),
            (401, r#"{"error":"invalid_client"}"#, [false, false]),
            (200, r#"{"error":"bad_refresh_token"}"#, [false, false]),
        ] {
            let sent = Tokens::default();
            let retries = [false, true].map(|is_reusable| {
                let response = Response::builder()
                    .status(status)
                    .body(Bytes::from(body))
                    .unwrap();
                matches!(
                    classify(Ok(response), &sent, 0, is_reusable),
                    Outcome::Unspent(..)
                )
            });
            assert_eq!(retries, expected, "{status} {body}");
        }
    }
}
