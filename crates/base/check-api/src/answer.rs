//! Responses in OAuth's formats (RFC 6749 §5, RFC 6750 §3).

use std::time::Duration;

use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use http::{
    HeaderName, HeaderValue, StatusCode,
    header::{CACHE_CONTROL, CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE},
};
use serde::Serialize;

const JSON: HeaderValue = HeaderValue::from_static("application/json");
const NO_STORE: HeaderValue = HeaderValue::from_static("no-store");

/// A JSON response that must not be cached.
pub fn json(status: StatusCode, value: &impl Serialize) -> Response {
    let Ok(text) = serde_json::to_vec(value) else {
        // Not expected: responses contain only strings, numbers and lists, which always serialize.
        return StatusCode::INTERNAL_SERVER_ERROR.into_response();
    };
    let mut answer = Response::new(Body::from(text));
    *answer.status_mut() = status;
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, JSON);
    headers.insert(CACHE_CONTROL, NO_STORE);
    answer
}

/// An error response.
#[derive(Debug, Clone)]
pub struct Problem {
    status: StatusCode,
    error: &'static str,
    description: String,
    retry_after: Option<Duration>,
    challenge: Option<HeaderValue>,
    /// `Some(false)` in responses that reject a token.
    active: Option<bool>,
    /// The cluster's reason code.
    reason: Option<Box<str>>,
    /// Whether the cause is a suspension, a removal or a revocation.
    stopped: bool,
}

#[derive(Serialize)]
struct ProblemBody<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    active: Option<bool>,
    error: &'a str,
    error_description: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'a str>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    stopped: bool,
}

impl Problem {
    /// Creates an error response from an OAuth error code and a human-readable `description`.
    pub fn new(status: StatusCode, error: &'static str, description: impl Into<String>) -> Self {
        Self {
            status,
            error,
            description: description.into(),
            retry_after: None,
            challenge: None,
            active: None,
            reason: None,
            stopped: false,
        }
    }

    /// A problem with status 400 (Bad Request).
    pub fn bad_request(error: &'static str, description: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, error, description)
    }

    /// A problem with status 403 (Forbidden) and the error code `access_denied`.
    pub fn denied(description: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, "access_denied", description)
    }

    /// A temporary failure that can be retried after the delay `after`.
    pub fn unavailable(after: Duration, description: impl Into<String>) -> Self {
        let status = StatusCode::SERVICE_UNAVAILABLE;
        Self {
            retry_after: Some(after),
            ..Self::new(status, "temporarily_unavailable", description)
        }
    }

    /// The agent is throttled, and may try again after this time.
    pub fn throttled(after: Duration, description: impl Into<String>) -> Self {
        Self {
            retry_after: Some(after),
            ..Self::new(StatusCode::TOO_MANY_REQUESTS, "throttled", description)
        }
    }

    /// Adds the cluster's reason code, unless it is empty.
    pub fn with_reason(self, reason: &str, stopped: bool) -> Self {
        Self {
            reason: (!reason.is_empty()).then(|| reason.into()),
            stopped,
            ..self
        }
    }

    /// Marks this error as the rejection of a token. `challenge` is the `WWW-Authenticate` value
    /// for the caller that presented it.
    pub fn about_token(self, challenge: Option<HeaderValue>) -> Self {
        Self {
            active: Some(false),
            challenge,
            ..self
        }
    }

    /// The status, headers and body of the response, as the members of a JSON object.
    pub fn to_message(&self) -> impl Serialize {
        let headers = self.headers();
        let headers = headers.map(|(name, value)| (name.to_string(), value.to_str().ok().into()));
        let headers: serde_json::Map<_, _> = headers.collect();
        serde_json::json!({ "status": self.status.as_u16(), "headers": headers, "body": self.body() })
    }

    fn body(&self) -> ProblemBody<'_> {
        ProblemBody {
            active: self.active,
            error: self.error,
            error_description: plain(&self.description),
            reason: self.reason.as_deref(),
            stopped: self.stopped,
        }
    }

    fn headers(&self) -> impl Iterator<Item = (HeaderName, HeaderValue)> {
        let retry_after = self.retry_after.map(|after| {
            let seconds = after.as_secs() + u64::from(after.subsec_nanos() > 0);
            (RETRY_AFTER, HeaderValue::from(seconds.max(1)))
        });
        let challenge = self.challenge.clone().map(|it| (WWW_AUTHENTICATE, it));
        retry_after.into_iter().chain(challenge)
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let mut answer = json(self.status, &self.body());
        answer.headers_mut().extend(self.headers());
        answer
    }
}

/// Replaces the characters that RFC 6749 §5.2 forbids in an error description.
fn plain(text: &str) -> String {
    let replaced = |letter| match letter {
        '"' => '\'',
        '\\' => '/',
        ' '..='~' => letter,
        _ => '?',
    };
    text.chars().map(replaced).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_rounded_up_to_whole_seconds() {
        for (millis, header) in [(0, "1"), (1, "1"), (1_000, "1"), (1_001, "2")] {
            let problem = Problem::unavailable(Duration::from_millis(millis), "later");
            let answer = problem.into_response();
            assert_eq!(answer.headers()[RETRY_AFTER], header, "{millis} ms");
        }
    }

    #[test]
    fn error_descriptions_contain_only_characters_that_oauth_allows() {
        assert_eq!(plain("no `a\"b\\c\u{fc}\n`"), "no `a'b/c??`");
    }
}
