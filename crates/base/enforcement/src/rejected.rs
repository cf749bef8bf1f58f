//! Why a call is not served, and what its caller is told.

use std::time::Duration;

use chancery_credential::{DpopError, DpopProof, Scope, ToolCallRefusal};
use chancery_revocation::Reason;
use chancery_wire::reasons;
use http::{
    HeaderValue, Response, StatusCode,
    header::{RETRY_AFTER, WWW_AUTHENTICATE},
};
use thiserror::Error;

/// Why a token was not accepted.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Rejected {
    /// The token is invalid, is for another service, or is bound to a key that the client did not
    /// prove it holds.
    #[error("{0}")]
    Refused(Reason),
    /// The certificate does not chain to the workload root, or is not an agent's certificate.
    #[error("the certificate is not trusted: {0}")]
    Untrusted(String),
    /// The proof of possession that came with the token is not accepted (RFC 9449).
    #[error("the proof of possession is not accepted: {0}")]
    InvalidProof(DpopError),
    /// The token is valid, but lacks this scope.
    #[error(
        "the token does not allow `{0}`: mint a token with this scope, if the agent's grants \
         allow it"
    )]
    InsufficientScope(Scope),
    /// The verifier's view is stale, because no node has responded yet or for too long. The
    /// verifier cannot tell whether the token is valid.
    #[error(
        "this verifier's revocation data is stale because no node has responded recently; check \
         that it can reach a node, and try again"
    )]
    Stale,
    /// The verifier could not decide: the view did not catch up with the token in time, the cache
    /// of `DPoP` proofs is full, or a single-use token could not be redeemed.
    #[error("the verifier timed out while checking whether the token is valid: try again")]
    Unsure,
    /// An agent in the token is throttled, and has made as many calls as it may.
    #[error("the agent is throttled: try again in {retry_after:?}")]
    Throttled {
        /// The time until the next call is allowed.
        retry_after: Duration,
    },
    /// The token's tool limits do not allow the call.
    #[error("{0}")]
    ToolCall(ToolCallRefusal),
    /// The token has tool limits, and nothing says that they are checked for this call.
    #[error(
        "the token has tool limits, which this service does not check for this call: use a token \
         without them, or, if every route of the service checks them, declare that with `chancery service \
         update NAME --checks tools`"
    )]
    ToolLimitsNotChecked,
    /// The token is bound to a certificate or key, and nothing says that this is checked.
    #[error(
        "the token is bound to a certificate or key, which this service does not check: add \
         `bearer` to the agent's grant, or, if the service's code compares the `cnf` claim, declare \
         that with `chancery service update NAME --checks binding`"
    )]
    BindingNotChecked,
    /// The token is a JWT-SVID, or is bound to a request that was not presented.
    #[error("the token is a JWT-SVID, or is bound to one request: send an ordinary access token")]
    NotAnAccessToken,
    /// The verifier's service is not registered for the audience that it was asked to expect.
    #[error(
        "this service is not registered for the audience that it expects: add the audience with \
         `chancery service update NAME --audience URL`"
    )]
    OtherAudience,
    /// The service requires a single-use token.
    #[error("the token is not single-use: mint a single-use token for each request")]
    NotSingleUse,
    /// The cluster refused to redeem the single-use token, with this reason code.
    #[error("the single-use token {}", not_redeemed(.0))]
    NotRedeemed(String),
}

fn not_redeemed(code: &str) -> String {
    match code {
        reasons::USED_BEFORE => "was already used: mint a new token for each request".to_owned(),
        reasons::VOID => {
            "is no longer valid, because the node that minted it has stopped or restarted: \
                   mint a new token"
                .to_owned()
        }
        code => format!("was refused ({code}): mint a new token for each request"),
    }
}

impl Rejected {
    /// The reason code, as in the call log.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::Refused(reason) => reason.code(),
            Self::Untrusted(_) => reasons::CERTIFICATE_UNTRUSTED,
            Self::InvalidProof(_) => reasons::INVALID_DPOP_PROOF,
            Self::InsufficientScope(_) => reasons::INSUFFICIENT_SCOPE,
            Self::Stale | Self::Unsure => reasons::STALE,
            Self::Throttled { .. } => reasons::AGENT_THROTTLED,
            Self::ToolCall(_) => reasons::TOOL_CALL_NOT_ALLOWED,
            Self::ToolLimitsNotChecked => reasons::TOOL_LIMITS_NOT_CHECKED,
            Self::BindingNotChecked => reasons::BINDING_NOT_CHECKED,
            Self::NotAnAccessToken => reasons::NOT_AN_ACCESS_TOKEN,
            Self::OtherAudience => reasons::OTHER_AUDIENCE,
            Self::NotSingleUse => reasons::NOT_SINGLE_USE,
            Self::NotRedeemed(code) => code,
        }
    }

    /// The error message for a caller whose token is rejected. A revoked token gets the same
    /// message as an expired one, so that someone who stole the token does not learn that an
    /// operator has revoked it.
    #[doc(hidden)]
    #[must_use]
    pub fn text_for_caller(&self) -> String {
        let remedy = match self.code() {
            reasons::MALFORMED => "send exactly one Chancery token, unchanged",
            reasons::WRONG_ISSUER
            | reasons::BAD_SIGNATURE
            | reasons::WRONG_TOKEN_ID
            | reasons::ISSUER_UNKNOWN => "mint one at the cluster that this service uses",
            reasons::WRONG_AUDIENCE => "mint one for this service's audience",
            reasons::OTHER_AUDIENCE => {
                "this service is not registered for the audience, which its operator can add with `chancery service update`"
            }
            reasons::TOOL_LIMITS_NOT_CHECKED => {
                "this service does not check tool limits for this call, so use a grant and a token without them"
            }
            reasons::PROOF_MISSING | reasons::PROOF_MISMATCH => {
                "present the TLS client certificate that the token is bound to, or mint a bearer token"
            }
            reasons::KEY_PROOF_MISSING | reasons::KEY_PROOF_MISMATCH => {
                "send a DPoP proof of the key that the token is bound to"
            }
            reasons::FOR_ONE_REQUEST | reasons::FOR_ONE_USE => {
                "mint one that is not bound to a request, because this service does not check that"
            }
            reasons::OTHER_REQUEST | reasons::NOT_FOR_ONE_REQUEST => {
                "mint one for each request, bound to its method, URL and body"
            }
            reasons::NOT_SINGLE_USE => "mint a single-use token for each request",
            reasons::OTHER_KIND => "send an access token, not a JWT-SVID",
            reasons::NOT_YET_VALID => {
                "it was issued in the future, so check the clocks of this service and of the nodes"
            }
            _ => "mint a new one, or ask an operator if that is refused",
        };
        format!("the token is not accepted: {remedy}")
    }

    /// The HTTP answer to the rejected request (RFC 6750 §3): 401, 403, 429 or 503, with an empty body.
    #[must_use]
    pub fn to_http<B: Default>(&self) -> Response<B> {
        self.to_http_for(false)
    }

    /// Like [`Self::to_http`]. If the request `used_dpop`, its challenge has that scheme (RFC 9449
    /// §7.1).
    #[doc(hidden)]
    #[must_use]
    pub fn to_http_for<B: Default>(&self, used_dpop: bool) -> Response<B> {
        let challenge = |error: &str| match used_dpop || matches!(self, Self::InvalidProof(_)) {
            true => format!("DPoP algs=\"{}\", {error}", DpopProof::ALGORITHMS.join(" ")),
            false => format!("Bearer {error}"),
        };
        let (status, name, value) = match self {
            Self::Refused(_)
            | Self::Untrusted(_)
            | Self::BindingNotChecked
            | Self::NotAnAccessToken
            | Self::OtherAudience
            | Self::NotSingleUse
            | Self::NotRedeemed(_) => {
                let challenge = challenge("error=\"invalid_token\"");
                (StatusCode::UNAUTHORIZED, WWW_AUTHENTICATE, Some(challenge))
            }
            Self::InvalidProof(_) => {
                let challenge = challenge("error=\"invalid_dpop_proof\"");
                (StatusCode::UNAUTHORIZED, WWW_AUTHENTICATE, Some(challenge))
            }
            Self::InsufficientScope(scope) => {
                let error = format!("error=\"insufficient_scope\", scope=\"{scope}\"");
                (
                    StatusCode::FORBIDDEN,
                    WWW_AUTHENTICATE,
                    Some(challenge(&error)),
                )
            }
            Self::ToolCall(_) | Self::ToolLimitsNotChecked => {
                (StatusCode::FORBIDDEN, WWW_AUTHENTICATE, None)
            }
            Self::Throttled { retry_after } => {
                let seconds = retry_after.as_secs() + u64::from(retry_after.subsec_nanos() > 0);
                (
                    StatusCode::TOO_MANY_REQUESTS,
                    RETRY_AFTER,
                    Some(seconds.max(1).to_string()),
                )
            }
            Self::Stale | Self::Unsure => (
                StatusCode::SERVICE_UNAVAILABLE,
                RETRY_AFTER,
                Some("1".to_owned()),
            ),
        };
        let mut answer = Response::new(B::default());
        *answer.status_mut() = status;
        if let Some(value) = value.and_then(|it| HeaderValue::try_from(it).ok()) {
            answer.headers_mut().insert(name, value);
        }
        answer
    }
}
