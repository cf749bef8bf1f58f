//! `/throttle`: counts extra calls in an already verified request against the agent's throttle.

use axum::{
    extract::{Request, State},
    response::{IntoResponse, Response},
};
use chancery_credential::Audience;
use http::StatusCode;
use serde::Deserialize;

use super::{
    answer::Problem,
    body,
    question::unprocessable,
    verify::{problem, verifier},
};
use crate::identities::Identities;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Body {
    resource: String,
    token: String,
    count: u32,
}

pub(super) async fn throttle(State(identities): State<Identities>, request: Request) -> Response {
    let answer = async {
        let body = body::read(request, "application/json").await?;
        let body: Body = serde_json::from_slice(&body).map_err(|_| {
            unprocessable("the JSON request body must have exactly `resource`, `token` and `count`")
        })?;
        let audience: Audience = (body.resource.parse())
            .map_err(|why| unprocessable(format!("the `resource` field is invalid: {why}")))?;
        let counted =
            verifier(&identities)
                .await?
                .throttle_token(&audience, &body.token, body.count);
        counted.map_err(|rejected| problem(&rejected))?;
        Ok::<_, Problem>(StatusCode::NO_CONTENT)
    };
    answer.await.into_response()
}
