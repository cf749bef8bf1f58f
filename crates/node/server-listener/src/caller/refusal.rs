//! Refusals: a gRPC status with `google.rpc.Status` details (AIP-193).

use std::time::Duration;

use chancery_wire::{cause, reasons::ReasonCode};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

/// The `domain` of every `google.rpc.ErrorInfo` of this server.
pub const DOMAIN: &str = "chancery";

/// Longest text in a refusal, in bytes. It travels in a header, twice, and many clients read at
/// most 8 KiB of headers.
const MAX_TEXT: usize = 768;

/// A refusal, before it becomes a status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The gRPC status code.
    pub code: Code,
    /// For programs.
    pub reason: ReasonCode,
    /// A second reason code, if `reason` has several possible causes.
    pub cause: Option<ReasonCode>,
    /// Human-readable: what was refused and why. Without secrets and tokens.
    pub message: String,
    /// Human-readable: what to do next.
    pub remedy: String,
    /// When to retry, if that helps.
    pub retry_after: Option<Duration>,
}

impl Refusal {
    /// Creates a refusal without a retry delay.
    #[must_use]
    pub fn new(
        code: Code,
        reason: ReasonCode,
        message: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self {
            code,
            reason,
            cause: None,
            message: message.into(),
            remedy: remedy.into(),
            retry_after: None,
        }
    }

    /// The same refusal, with the reason code of its cause.
    #[must_use]
    pub const fn caused_by(mut self, cause: Option<ReasonCode>) -> Self {
        self.cause = cause;
        self
    }

    /// The same refusal, to be retried after `pause`.
    #[must_use]
    pub fn retry_after(mut self, pause: Duration) -> Self {
        self.retry_after = Some(pause);
        self
    }
}

impl From<Refusal> for Status {
    /// `ErrorInfo` carries the reason and the cause, `LocalizedMessage` the remedy, and
    /// `RetryInfo` the pause.
    fn from(refusal: Refusal) -> Self {
        let mut details = ErrorDetails::new();
        let cause = refusal.cause.map_or("", ReasonCode::as_str);
        details.set_error_info(refusal.reason, DOMAIN, cause::metadata(cause));
        if !refusal.remedy.is_empty() {
            details.set_localized_message("en", cut(refusal.remedy));
        }
        if let Some(pause) = refusal.retry_after {
            details.set_retry_info(Some(pause));
        }
        Self::with_error_details(refusal.code, cut(refusal.message), details)
    }
}

/// Makes a refusal: `reason` for programs, and human-readable `message` (what, and whose fault)
/// and `remedy` (what to do next). Every service refuses with this.
#[must_use]
pub fn refuse(
    code: Code,
    reason: ReasonCode,
    message: impl Into<String>,
    remedy: impl Into<String>,
) -> Status {
    Refusal::new(code, reason, message, remedy).into()
}

/// The reason of a refusal; empty if it has none.
pub fn reason_of(status: &Status) -> String {
    let info = status.get_details_error_info();
    info.map_or_else(String::new, |info| info.reason)
}

/// The cause of a refusal; empty if it has none.
pub fn cause_of(status: &Status) -> String {
    let info = status.get_details_error_info();
    info.map_or_else(String::new, |info| cause::of(&info.metadata).to_owned())
}

fn cut(mut text: String) -> String {
    if text.len() > MAX_TEXT {
        text.truncate(text.floor_char_boundary(MAX_TEXT));
        text.push('…');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_carries_reason_and_remedy() {
        let status = Status::from(
            Refusal::new(
                Code::Unavailable,
                ReasonCode::STALE,
                "the state is too old",
                "ask another node",
            )
            .retry_after(Duration::from_millis(250)),
        );
        let details = status.get_error_details();
        assert_eq!(status.code(), Code::Unavailable);
        assert_eq!(status.message(), "the state is too old");
        assert!(
            details
                .error_info()
                .is_some_and(|info| info.reason == "STALE" && info.domain == DOMAIN)
        );
        assert!(
            details
                .localized_message()
                .is_some_and(|text| text.message == "ask another node")
        );
        assert!(
            details
                .retry_info()
                .is_some_and(|info| info.retry_delay == Some(Duration::from_millis(250)))
        );
    }

    #[test]
    fn a_long_text_is_cut_between_characters() {
        let status = refuse(
            Code::NotFound,
            ReasonCode::AGENT_UNKNOWN,
            "ä".repeat(1000),
            "",
        );
        assert!(status.message().len() <= MAX_TEXT + '…'.len_utf8());
        assert!(status.message().ends_with("ä…"));
    }
}
