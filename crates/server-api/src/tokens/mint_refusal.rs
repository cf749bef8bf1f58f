//! Why a mint is refused, as a caller gets to know it.

use std::time::Duration;

use chancery_server_listener::caller::{Refusal, refuse};
use chancery_server_minting::tokens::MintError;
use chancery_server_replica::consistency::stale;
use chancery_wire::reasons;
use tonic::{Code, Status};

/// When to ask a node again that has no room for further tokens.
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
        MintError::NotDelegated(refusal) => refuse(
            Code::PermissionDenied,
            refusal.code(),
            message,
            refusal.remedy(),
        ),
        MintError::KeyLost(_) => refuse(
            Code::Unauthenticated,
            "UNKNOWN_KEY",
            message,
            "call with a key that is registered for the agent",
        ),
        MintError::Certificate(_) => refuse(
            Code::Unauthenticated,
            "CERTIFICATE_REVOKED",
            message,
            "connect with a new certificate, which the registered key of the agent gets",
        ),
        MintError::RateLimited { wait, .. } => Refusal::new(
            Code::ResourceExhausted,
            reasons::RATE_LIMITED,
            message,
            "wait as long as the answer says, use another node, or have a registrar raise the rate",
        )
        .retry_after(*wait)
        .into(),
        MintError::Slowed { wait, .. } => Refusal::new(
            Code::ResourceExhausted,
            reasons::RATE_LIMITED,
            message,
            "wait as long as the answer says; `chancery findings` shows an operator why",
        )
        .retry_after(*wait)
        .into(),
        MintError::Stale => stale(),
        MintError::NoIssuer => refuse(
            Code::Unavailable,
            "NO_ISSUER",
            message,
            "ask another node; this one signs once its issuer is open",
        ),
        MintError::NoKey(_) => refuse(
            Code::Unavailable,
            "NO_KEY_FOR_ALGORITHM",
            message,
            "ask again in a minute: after an upgrade each node opens an issuer with such a key",
        ),
        MintError::Unrecorded(_) => refuse(
            Code::Unavailable,
            "AUDIT_BEHIND",
            message,
            "ask another node; this one mints again once its records can be written",
        ),
        MintError::TooManyCertificates => refuse(
            Code::ResourceExhausted,
            "TOO_MANY_CERTIFICATES",
            message,
            "ask another node, or again when some have expired",
        ),
        MintError::TooManyListed => Refusal::new(
            Code::Unavailable,
            "TOO_MANY_LISTED",
            message,
            "ask another node, or again when some have expired",
        )
        .retry_after(FULL)
        .into(),
        MintError::Revoked => refuse(
            Code::Unavailable,
            "REVOKED_MEANWHILE",
            message,
            "ask again: the answer says what was stopped",
        ),
        MintError::TooManyUnused => refuse(
            Code::Unavailable,
            "TOO_MANY_UNUSED",
            message,
            "ask another node",
        ),
        MintError::Entropy(_) => {
            refuse(Code::Unavailable, "NO_ENTROPY", message, "ask another node")
        }
        MintError::Encoding(_) => refuse(
            Code::InvalidArgument,
            "TOKEN_TOO_LARGE",
            message,
            "ask for fewer scopes or a shorter audience",
        ),
    }
}
