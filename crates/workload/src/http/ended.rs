//! `/ended`: lets a service poll whether a token was revoked, so that it can stop running work.

use axum::{
    extract::{Request, State},
    response::Response,
};
use chancery_credential::Audience;
use http::StatusCode;
use serde::Deserialize;
use serde_json::json;

use super::{
    answer::{Problem, json},
    body,
    question::unprocessable,
    verify::ready_verifier,
};
use crate::identities::Identities;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Body {
    resource: String,
    token: String,
}

pub(super) async fn ended(
    State(identities): State<Identities>,
    request: Request,
) -> Result<Response, Problem> {
    let body = body::read(request, "application/json").await?;
    let body: Body = serde_json::from_slice(&body).map_err(|_| {
        unprocessable("the JSON request body must have exactly `resource` and `token`")
    })?;
    let audience: Audience = (body.resource.parse())
        .map_err(|why| unprocessable(format!("the `resource` field is invalid: {why}")))?;
    let ended = ready_verifier(&identities)
        .await?
        .has_ended(&audience, &body.token);
    Ok(json(
        StatusCode::OK,
        &json!({ "ended": ended.map(|it| it.code()) }),
    ))
}
