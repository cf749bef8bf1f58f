//! The response to a rejected request. It only says what to do next. Whether a token was
//! revoked appears only in the service's logs.

use http::{
    HeaderMap, HeaderValue, Response, StatusCode,
    header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE},
};
use tonic::{Code, Status};

use crate::verifier::Rejected;

/// Why a request is rejected.
#[derive(Debug)]
pub(super) enum Denied {
    /// The request has no token.
    NoToken,
    /// The `Authorization` header is malformed, or a `DPoP` request lacks a single proof or a path.
    InvalidRequest,
    Rejected(Rejected),
}

impl Denied {
    /// Builds the HTTP (RFC 6750 §3) or gRPC rejection. `hint` has extra `WWW-Authenticate`
    /// parameters for a client that needs another token.
    pub(super) fn answer<B: Default>(&self, is_grpc: bool, hint: Option<&str>) -> Response<B> {
        let mut answer = if is_grpc {
            self.grpc().into_http()
        } else {
            let mut answer = Response::new(B::default());
            *answer.status_mut() = self.http();
            answer
        };
        let headers = answer.headers_mut();
        if let Some(challenge) = self.challenge(hint) {
            headers.insert(WWW_AUTHENTICATE, challenge);
        }
        if self.http() == StatusCode::SERVICE_UNAVAILABLE {
            headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        if let Self::Rejected(Rejected::Throttled { retry_after }) = self {
            let seconds = retry_after.as_secs() + u64::from(retry_after.subsec_nanos() > 0);
            headers.insert(RETRY_AFTER, HeaderValue::from(seconds.max(1)));
        }
        answer
    }

    const fn http(&self) -> StatusCode {
        match self {
            Self::InvalidRequest => StatusCode::BAD_REQUEST,
            Self::NoToken
            | Self::Rejected(
                Rejected::Refused(_)
                | Rejected::Untrusted(_)
                | Rejected::NotSingleUse
                | Rejected::NotRedeemed(_)
                | Rejected::InvalidProof(_),
            ) => StatusCode::UNAUTHORIZED,
            Self::Rejected(Rejected::InsufficientScope(_) | Rejected::ToolCall(_)) => {
                StatusCode::FORBIDDEN
            }
            Self::Rejected(Rejected::Throttled { .. }) => StatusCode::TOO_MANY_REQUESTS,
            Self::Rejected(Rejected::Stale | Rejected::Unsure) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }

    fn grpc(&self) -> Status {
        let (code, message) = match self {
            Self::NoToken => (
                Code::Unauthenticated,
                "no token: send one as `authorization: Bearer TOKEN`",
            ),
            Self::InvalidRequest => (
                Code::Unauthenticated,
                "the `authorization` header is malformed: send one bearer token",
            ),
            Self::Rejected(
                rejected @ (Rejected::Refused(_)
                | Rejected::Untrusted(_)
                | Rejected::NotSingleUse
                | Rejected::NotRedeemed(_)),
            ) => return Status::unauthenticated(rejected.text_for_caller()),
            Self::Rejected(Rejected::InvalidProof(_)) => (
                Code::Unauthenticated,
                "the proof in the `dpop` header is not accepted: create a new proof for each \
                 request",
            ),
            Self::Rejected(Rejected::InsufficientScope(_)) => (
                Code::PermissionDenied,
                "the token lacks a required scope: mint a token with that scope",
            ),
            Self::Rejected(Rejected::ToolCall(_)) => (
                Code::PermissionDenied,
                "the token's tool limits do not allow this call",
            ),
            Self::Rejected(Rejected::Throttled { .. }) => (
                Code::ResourceExhausted,
                "the agent is throttled: try again after the seconds in `retry-after`",
            ),
            Self::Rejected(Rejected::Stale | Rejected::Unsure) => (
                Code::Unavailable,
                "this service cannot verify tokens at the moment: try again",
            ),
        };
        Status::new(code, message)
    }

    fn challenge(&self, hint: Option<&str>) -> Option<HeaderValue> {
        let mut challenge = match self {
            // The challenge for a request without a token names no error (RFC 6750 §3.1).
            Self::NoToken => "Bearer".to_owned(),
            Self::InvalidRequest => "Bearer error=\"invalid_request\"".to_owned(),
            Self::Rejected(
                Rejected::Refused(_)
                | Rejected::Untrusted(_)
                | Rejected::NotSingleUse
                | Rejected::NotRedeemed(_),
            ) => "Bearer error=\"invalid_token\"".to_owned(),
            // An invalid proof gets a challenge of the `DPoP` scheme (RFC 9449 §7.1).
            Self::Rejected(Rejected::InvalidProof(_)) => {
                "DPoP algs=\"ES256 EdDSA\", error=\"invalid_dpop_proof\"".to_owned()
            }
            Self::Rejected(Rejected::InsufficientScope(scope)) => {
                format!("Bearer error=\"insufficient_scope\", scope=\"{scope}\"")
            }
            Self::Rejected(_) => return None,
        };
        if let Some(hint) = hint.filter(|_| self.http() == StatusCode::UNAUTHORIZED) {
            challenge += if challenge.contains(' ') { ", " } else { " " };
            challenge += hint;
        }
        HeaderValue::try_from(challenge).ok()
    }
}

pub(super) fn is_grpc(headers: &HeaderMap) -> bool {
    let kind = headers.get(CONTENT_TYPE);
    kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}
