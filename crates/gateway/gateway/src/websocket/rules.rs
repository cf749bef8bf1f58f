//! Checks each message of the Responses API against the token's operation rules.

use chancery_connection::{
    Authority, Call, Decision, HttpCall, Refusal, Route, Target, decide, operations::Request,
};
use chancery_credential::Claims;
use http::{HeaderMap, HeaderValue, header};

use crate::{
    connections::Connection,
    refusals::{self, INVALID_TARGET},
};

/// The URL of a WebSocket that an operation rule has allowed.
pub(crate) struct MessageRules {
    upstream: Authority,
    target: String,
    headers: HeaderMap,
}

impl MessageRules {
    pub(crate) fn new(route: &Route<'_>) -> Self {
        Self {
            upstream: route.upstream.clone(),
            target: route.target.as_str().to_owned(),
            headers: HeaderMap::from_iter([(
                header::CONTENT_TYPE,
                HeaderValue::from_static("application/json"),
            )]),
        }
    }

    /// A message is allowed if it would be as the body of a `POST` to the same URL.
    pub(super) fn check(
        &self,
        connection: &Connection,
        token: &Claims,
        message: &[u8],
    ) -> Result<(), Refusal> {
        let target =
            Target::parse(&self.target).map_err(|why| INVALID_TARGET.because(why.to_string()))?;
        let http = HttpCall {
            method: "POST",
            upstream: &self.upstream,
            target,
        };
        let (api, request) = (
            &*connection.api,
            Request::new(http, &self.headers, message, true),
        );
        let mut inspection = api.inspect(&request);
        // These continue a response whose model has been checked.
        let continues = || {
            let kind = request
                .field("body.type")
                .ok()
                .flatten()
                .unwrap_or_default();
            matches!(
                kind.as_str(),
                Some("response.cancel" | "response.inject" | "response.steer")
            )
        };
        for operation in inspection.operations.iter_mut().flatten() {
            if operation.arguments.is_empty() && continues() {
                operation.any.push("model".to_owned());
            }
        }
        let call = Call::Request {
            http,
            api,
            inspection: &inspection,
        };
        match decide(&token.restrictions().tool_calls, &call) {
            Decision::Deny(why) => Err(refusals::denied(token, &connection.spec.name, &call, &why)),
            Decision::Allow(_) | Decision::AllowAnonymously(_) => Ok(()),
        }
    }
}
