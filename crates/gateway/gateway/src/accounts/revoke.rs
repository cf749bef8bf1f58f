//! Revokes the tokens of a removed connection or a previous sign-in (RFC 7009). That can be
//! repeated, so it needs no claim.

use std::sync::Arc;

use bytes::Bytes;
use chancery_client::v1::AccountStep;
use chancery_connection::account::{now_ms, update_request};
use chancery_oauth::{OAuthClient, error_code};
use http::Response;

use super::{
    Context,
    endpoint::{Endpoint, summary},
    generation::DAY_MS,
    settle,
    view::View,
};

/// Fails if another attempt should follow. `failures` counts those before this one.
pub(super) async fn run(context: &Context, view: &View, failures: u32) -> Result<(), String> {
    let work = async {
        let (step, detail) = match revoke(context, view, failures).await {
            Ok(outcome) => outcome,
            Err(_) if failures > 2 && now_ms().saturating_sub(view.record.changed_ms) > DAY_MS => (
                AccountStep::NotRevoked,
                "no attempt succeeded within a day".to_owned(),
            ),
            Err(problem) => return Err(problem),
        };
        let mut request = update_request(&view.record, step);
        request.detail = detail;
        settle(context, request).await;
        Ok(())
    };
    context
        .draining
        .run_until_cancelled(work)
        .await
        .unwrap_or(Ok(()))
}

/// Tries once, as every gateway does: the cluster no longer has these tokens.
pub(super) async fn superseded(context: Arc<Context>, view: Arc<View>) {
    let revocation = revoke(&context, &view, 1);
    if let Some(outcome) = context.draining.run_until_cancelled(revocation).await {
        tracing::info!(
            connection = view.spec.name,
            ?outcome,
            "tried to revoke the previous sign-in"
        );
    }
}

async fn revoke(
    context: &Context,
    view: &View,
    failures: u32,
) -> Result<(AccountStep, String), String> {
    let Some(url) = view.setting("revocation-url") else {
        return Ok((
            AccountStep::NotRevoked,
            "the connection had no revocation endpoint".to_owned(),
        ));
    };
    let tokens = &view
        .generation()
        .ok_or("the tokens cannot be opened")?
        .tokens;
    let access = ("access_token", tokens.access.as_str());
    let has_refresh = !tokens.refresh.is_empty();
    let first = if has_refresh {
        ("refresh_token", tokens.refresh.as_str())
    } else {
        access
    };
    let response = post(context, url, &tokens.client, first).await?;
    if !is_confirmation(&response) {
        let cause = format!("the provider answered {}", summary(&response));
        // The first refusal may only mean that another gateway was faster, and will report success.
        return match failures == 0 || matches!(response.status().as_u16(), 408 | 429 | 500..) {
            true => Err(cause),
            false => Ok((AccountStep::NotRevoked, cause)),
        };
    }
    let is_complete = !has_refresh
        || post(context, url, &tokens.client, access)
            .await
            .is_ok_and(|it| is_confirmation(&it));
    // A server also confirms the revocation of a spent token, whose successor may live on.
    Ok(match view.sign_in_cause(now_ms()).filter(|_| has_refresh) {
        Some(_) => (
            AccountStep::NotRevoked,
            "the account needed a sign-in, so the provider may have newer tokens".to_owned(),
        ),
        None if is_complete => (AccountStep::Revoked, String::new()),
        None => (
            AccountStep::Revoked,
            "the access token may work until it expires".to_owned(),
        ),
    })
}

async fn post(
    context: &Context,
    url: &str,
    client: &OAuthClient,
    (hint, token): (&str, &str),
) -> Result<Response<Bytes>, String> {
    let endpoint = Endpoint::connect(&context.dialer, url).await?;
    let response = endpoint
        .post(client, &[("token", token), ("token_type_hint", hint)])
        .await;
    response.map_err(|_| "the provider did not answer".to_owned())
}

/// Keycloak adds `invalid_token` to its 200 for a token that is already revoked.
fn is_confirmation(response: &Response<Bytes>) -> bool {
    response.status().is_success()
        && error_code(response.body()).is_none_or(|it| it == "invalid_token")
}
