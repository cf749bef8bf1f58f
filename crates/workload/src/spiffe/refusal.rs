//! Converts the cluster's errors to gRPC statuses for local programs.

use chancery_client::{Error, Refusal};
use tonic::{Code, Status};

/// The status for a program whose request the workload agent could not fulfil.
pub(crate) fn status_of(error: &Error) -> Status {
    match error {
        Error::Refused(refusal) => status_of_refusal(refusal),
        other => Status::unavailable(other.to_string()),
    }
}

pub(crate) fn status_of_refusal(refusal: &Refusal) -> Status {
    // SPIFFE's clients know PERMISSION_DENIED as "you have no identity", and ask again later.
    let code = match refusal.code {
        Code::Unauthenticated | Code::NotFound => Code::PermissionDenied,
        code => code,
    };
    Status::new(code, refusal.to_string())
}
