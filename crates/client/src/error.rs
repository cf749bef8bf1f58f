//! The errors of a call, classified by what the caller can do next.

use std::{fmt, time::Duration};

use chancery_wire::{cause, reasons, v1};
use thiserror::Error;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

use crate::version::UPGRADE_FIRST;

/// The `domain` of the gRPC `ErrorInfo` that carries Chancery's reason codes.
const DOMAIN: &str = "chancery";

/// A refusal by the cluster.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Refusal {
    /// The gRPC status.
    pub code: Code,
    /// The stable reason code, in `UPPER_SNAKE` case. Empty if the server sent none.
    pub reason: String,
    /// A second reason code, such as `TOKEN_REVOKED`, if `reason` has several possible causes.
    /// Otherwise empty.
    pub cause: String,
    /// What was refused and why, human-readable.
    pub message: String,
    /// What to do next; empty when the server gave none.
    pub remedy: String,
    /// How long to wait before retrying. Set only if a retry can help.
    pub retry_after: Option<Duration>,
}

impl Refusal {
    /// Creates a refusal without a cause, a remedy or a retry delay.
    #[must_use]
    pub fn new(code: Code, reason: impl Into<String>, message: impl Into<String>) -> Self {
        Self {
            code,
            reason: reason.into(),
            cause: String::new(),
            message: message.into(),
            remedy: String::new(),
            retry_after: None,
        }
    }

    /// Whether the agent, or a party that it acts for, is suspended, removed or revoked. The program
    /// should then abandon that work.
    #[must_use]
    pub fn is_stop(&self) -> bool {
        reasons::means_stop(&self.reason, &self.cause)
    }

    pub(crate) fn of(status: &Status) -> Self {
        let details = status.get_error_details();
        let mut refusal = Self {
            code: status.code(),
            reason: details
                .error_info()
                .map(|info| info.reason.clone())
                .unwrap_or_default(),
            cause: details
                .error_info()
                .map(|info| cause::of(&info.metadata).to_owned())
                .unwrap_or_default(),
            message: status.message().to_owned(),
            remedy: details
                .localized_message()
                .map(|localized| localized.message.clone())
                .unwrap_or_default(),
            retry_after: details.retry_info().and_then(|info| info.retry_delay),
        };
        if refusal.reason == reasons::METHOD_NOT_IN_TABLE {
            refusal
                .message
                .insert_str(0, "the node is too old for this program: ");
            UPGRADE_FIRST.clone_into(&mut refusal.remedy);
        }
        refusal
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        if !self.reason.is_empty() {
            write!(f, " [{}]", self.reason)?;
        }
        if !self.remedy.is_empty() {
            write!(f, "; {}", self.remedy)?;
        }
        Ok(())
    }
}

impl fmt::Debug for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {self}", self.code)
    }
}

/// Why a call did not succeed.
#[derive(Debug, Clone, Error)]
#[non_exhaustive]
pub enum Error {
    /// The cluster refused the request. Retrying the same request will not help.
    #[error("{0}")]
    Refused(Refusal),
    /// No node could serve the call before the deadline. The call was not executed.
    #[error("no node could answer within the deadline; nothing was changed. Last error: {last}")]
    Unavailable {
        /// The last error, with the address of the node.
        last: String,
        /// The last refusal of a node, when one was reached.
        refusal: Option<Box<Refusal>>,
    },
    /// The call may or may not have been executed. Retry it with the same request id to find out.
    #[error(
        "the call may or may not have been executed; retry it with the same request id. Last \
         error: {last}"
    )]
    Unknown {
        /// The last error, with the address of the node.
        last: String,
    },
    /// The stream ended before the response arrived. The string says why.
    #[error("the stream ended ({0}): open a new stream")]
    StreamEnded(String),
    /// The random number generator failed while generating a request id, a secret or a key.
    #[error("the operating system's random number generator failed: {0}")]
    Entropy(String),
}

impl Error {
    /// The stable reason code, if a node refused the call.
    #[must_use]
    pub fn reason(&self) -> Option<&str> {
        match self {
            Self::Refused(refusal) => Some(&refusal.reason),
            _ => None,
        }
    }

    /// Whether the node runs a release that does not have the method.
    #[must_use]
    pub fn is_unknown_method(&self) -> bool {
        matches!(self, Self::Refused(it) if it.code == Code::Unimplemented || it.reason == reasons::METHOD_NOT_IN_TABLE)
    }
}

/// Turns a refusal that came over a stream into the status that a single call would have got.
pub(crate) fn status_of(refusal: v1::Refusal) -> Status {
    let mut details = ErrorDetails::new();
    if !refusal.reason.is_empty() {
        details.set_error_info(refusal.reason, DOMAIN, cause::metadata(&refusal.cause));
    }
    if !refusal.remedy.is_empty() {
        details.set_localized_message("en", refusal.remedy);
    }
    if let Some(delay) = refusal.retry_after.and_then(|delay| delay.try_into().ok()) {
        details.set_retry_info(Some(delay));
    }
    Status::with_error_details(Code::from_i32(refusal.code), refusal.message, details)
}

/// The status of a node that did not execute a request, for a reason that the SDK has found.
pub(crate) fn unavailable(reason: &str, message: String, remedy: &str) -> Status {
    let mut details = ErrorDetails::with_localized_message("en", remedy);
    details.set_error_info(reason, DOMAIN, cause::metadata(""));
    Status::with_error_details(Code::Unavailable, message, details)
}

pub(crate) fn reason_of(status: &Status) -> Option<String> {
    status
        .get_error_details()
        .error_info()
        .map(|info| info.reason.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_refusal_converts_to_the_status_of_a_unary_call() {
        let refusal_of_stream = v1::Refusal {
            code: Code::PermissionDenied.into(),
            reason: "SCOPE_NOT_GRANTED".to_owned(),
            cause: "A_CAUSE".to_owned(),
            message: "no".to_owned(),
            remedy: "ask for less".to_owned(),
            retry_after: Duration::from_secs(3).try_into().ok(),
        };
        let refusal = Refusal::of(&status_of(refusal_of_stream));
        assert_eq!(refusal.code, Code::PermissionDenied);
        assert_eq!(refusal.cause, "A_CAUSE");
        assert_eq!(refusal.retry_after, Some(Duration::from_secs(3)));
        assert_eq!(refusal.to_string(), "no [SCOPE_NOT_GRANTED]; ask for less");
        assert_eq!(reason_of(&status_of(v1::Refusal::default())), None);
    }
}
