//! Converts a `MintError` into a gRPC status with a reason code and a remedy.

use std::time::Duration;

use chancery_server_listener::caller::{Refusal, refuse};
use chancery_server_minting::tokens::MintError;
use chancery_server_replica::consistency::stale;
use chancery_wire::reasons::ReasonCode;
use tonic::{Code, Status};

/// The retry delay when a node has reached its limit of tracked tokens.
const FULL: Duration = Duration::from_secs(10);

pub(crate) fn mint_refusal(error: &MintError) -> Status {
    let message = error.to_string();
    match error {
        MintError::Refused(refusal) => refuse(
            Code::PermissionDenied,
            refusal.code(),
            message,
            refusal.remedy(),
        ),
        MintError::NotDelegated(refusal) => Refusal::new(
            Code::PermissionDenied,
            refusal.code(),
            message,
            refusal.remedy(),
        )
        .caused_by(refusal.cause())
        .into(),
        MintError::KeyLost(_) => refuse(
            Code::Unauthenticated,
            ReasonCode::UNKNOWN_KEY,
            message,
            "call with a key that is registered for the agent",
        ),
        MintError::Certificate(_) => refuse(
            Code::Unauthenticated,
            ReasonCode::CERTIFICATE_REVOKED,
            message,
            "get a new certificate with the agent's registered key, and connect with that \
             certificate",
        ),
        MintError::RateLimited { wait, .. } => Refusal::new(
            Code::ResourceExhausted,
            ReasonCode::RATE_LIMITED,
            message,
            "wait for the retry delay in this response, try another node, or ask a registrar to \
             raise the rate limit",
        )
        .retry_after(*wait)
        .into(),
        MintError::Throttle { wait, .. } => Refusal::new(
            Code::ResourceExhausted,
            ReasonCode::RATE_LIMITED,
            message,
            "wait for the retry delay in this response; an operator can see the cause with \
             `chancery findings`",
        )
        .retry_after(*wait)
        .into(),
        MintError::Stale => stale(),
        MintError::NoSigningKey => refuse(
            Code::Unavailable,
            ReasonCode::NO_ISSUER,
            message,
            "try another node; this node mints again once it has registered a signing key",
        ),
        MintError::RecordError(_) => refuse(
            Code::Unavailable,
            ReasonCode::AUDIT_BEHIND,
            message,
            "try another node; this node mints again once it can write its issuance log",
        ),
        MintError::TooManyCertificates => refuse(
            Code::ResourceExhausted,
            ReasonCode::TOO_MANY_CERTIFICATES,
            message,
            "try another node, or try again after some certificates have expired",
        ),
        MintError::TooManyListed => Refusal::new(
            Code::Unavailable,
            ReasonCode::TOO_MANY_LISTED,
            message,
            "try another node, or try again after some tokens have expired",
        )
        .retry_after(FULL)
        .into(),
        MintError::Revoked => refuse(
            Code::Unavailable,
            ReasonCode::REVOKED_MEANWHILE,
            message,
            "try again: if the suspension or revocation still applies, the next response names it",
        ),
        MintError::TooManyUnused => refuse(
            Code::Unavailable,
            ReasonCode::TOO_MANY_UNUSED,
            message,
            "try another node",
        ),
        MintError::Entropy(_) => refuse(
            Code::Unavailable,
            ReasonCode::NO_ENTROPY,
            message,
            "try another node",
        ),
        MintError::Encoding(_) => refuse(
            Code::InvalidArgument,
            ReasonCode::TOKEN_TOO_LARGE,
            message,
            "request fewer scopes or a shorter audience",
        ),
    }
}
