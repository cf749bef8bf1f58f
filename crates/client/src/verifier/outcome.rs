//! The outcome of a verification.

use std::{fmt, ops::Deref, sync::Arc, time::Duration};

use chancery_credential::{
    Audience, Claims, DpopError, Scope, Scopes, ToolCall, ToolCallRefusal, Verified,
    check_tool_call,
};
use chancery_revocation::{Reason, SignedToken, Standing};
use chancery_wire::reasons;
use thiserror::Error;

use super::OpenRequest;

pub(super) const TOOL_CALL_NOT_ALLOWED: &str = "TOOL_CALL_NOT_ALLOWED";

/// What a service expects of a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expectations {
    /// The audience that the token has to be for, compared byte by byte.
    pub audience: Audience,
    /// The scopes that the token has to allow, all of them; empty if the service checks the scopes
    /// itself.
    pub scopes: Scopes,
}

impl Expectations {
    /// Expects a token for this audience, with any scopes.
    #[must_use]
    pub fn of(audience: Audience) -> Self {
        Self {
            audience,
            scopes: Scopes::default(),
        }
    }
}

/// A token that was accepted. It dereferences to its claims.
#[derive(Clone)]
pub struct Accepted {
    pub(super) token: Arc<SignedToken>,
    pub(super) standing: Standing,
    pub(super) outside_the_promise: bool,
    /// The request that the token came with, if `Protect` admitted it.
    pub(crate) request: Option<Arc<OpenRequest>>,
}

impl Accepted {
    /// The token's claims, in the type that proves that its signature was checked.
    #[must_use]
    pub fn claims(&self) -> &Verified<Claims> {
        self.token.claims()
    }

    /// Checks whether the token allows this tool call. A token without tool call limits allows
    /// every call that its scopes allow.
    ///
    /// Behind [`Protect`](crate::Protect), each check is recorded in the call log as one call, with
    /// the tool's name and the outcome.
    ///
    /// # Errors
    /// [`ToolCallRefusal`] says which part of the call is not allowed.
    pub fn check_tool_call(&self, call: &ToolCall<'_>) -> Result<(), ToolCallRefusal> {
        let decision = check_tool_call(&self.restrictions().tool_calls, call);
        if let Some(request) = &self.request {
            request.record_tool_call(self, call.tool, decision.is_ok());
        }
        decision
    }

    /// The revision and maximum staleness of the view that the token was checked against.
    #[must_use]
    pub const fn standing(&self) -> Standing {
        self.standing
    }

    /// Whether the token was accepted while the view was stale. Chancery's guarantees then do not
    /// apply, and the token may have been revoked. This happens only with
    /// [`WhenStale::AcceptOutsideThePromise`](super::WhenStale).
    #[must_use]
    pub const fn is_outside_the_promise(&self) -> bool {
        self.outside_the_promise
    }
}

impl Deref for Accepted {
    type Target = Claims;

    fn deref(&self) -> &Claims {
        self.token.claims()
    }
}

impl fmt::Debug for Accepted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Accepted")
            .field("jti", &self.jti)
            .field("standing", &self.standing)
            .field("outside_the_promise", &self.outside_the_promise)
            .finish()
    }
}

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
    /// The service requires a single-use token.
    #[error("the token is not single-use: mint a single-use token for each request")]
    NotSingleUse,
    /// The cluster refused to redeem the single-use token, with this reason code.
    #[error("the single-use token was refused ({0}): mint a new token for each request")]
    NotRedeemed(String),
}

impl Rejected {
    /// The reason code, as in the call log.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::Refused(reason) => reason.code(),
            Self::Untrusted(_) => "CERTIFICATE_UNTRUSTED",
            Self::InvalidProof(_) => "INVALID_DPOP_PROOF",
            Self::InsufficientScope(_) => "INSUFFICIENT_SCOPE",
            Self::Stale | Self::Unsure => "STALE",
            Self::Throttled { .. } => reasons::AGENT_THROTTLED,
            Self::ToolCall(_) => TOOL_CALL_NOT_ALLOWED,
            Self::NotSingleUse => "NOT_SINGLE_USE",
            Self::NotRedeemed(code) => code,
        }
    }

    /// What to tell a caller whose token is not accepted. Every revocation reads like an expiry, so
    /// that a thief does not learn what an operator has done.
    #[doc(hidden)]
    #[must_use]
    pub fn text_for_caller(&self) -> String {
        let remedy = match self.code() {
            "MALFORMED" => "send exactly one Chancery token, unchanged",
            "WRONG_ISSUER" | "BAD_SIGNATURE" | "WRONG_TOKEN_ID" | "ISSUER_UNKNOWN" => {
                "mint one at the cluster that this service uses"
            }
            "WRONG_AUDIENCE" => "mint one for this service's audience",
            "PROOF_MISSING" | "PROOF_MISMATCH" => {
                "present the TLS client certificate that the token is bound to, or mint a bearer token"
            }
            "KEY_PROOF_MISSING" | "KEY_PROOF_MISMATCH" => {
                "send a DPoP proof of the key that the token is bound to"
            }
            "FOR_ONE_REQUEST" | "FOR_ONE_USE" => {
                "mint one that is not bound to a request, because this service does not check that"
            }
            "OTHER_REQUEST" | "NOT_FOR_ONE_REQUEST" => {
                "mint one for each request, bound to its method, URL and body"
            }
            "NOT_SINGLE_USE" => "mint a single-use token for each request",
            "OTHER_KIND" => "send an access token, not a JWT-SVID",
            "NOT_YET_VALID" => {
                "it was issued in the future, so check the clocks of this service and of the nodes"
            }
            _ => "mint a new one, or ask an operator if that is refused",
        };
        format!("the token is not accepted: {remedy}")
    }
}

/// The verifier's view did not become fresh within the given time.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("no node has answered this verifier within {within:?}; last error: {last}")]
pub struct NotReady {
    /// How long [`Verifier::ready`](super::Verifier::ready) waited.
    pub within: Duration,
    /// The last error.
    pub last: String,
}
