//! A command's failure: its kind, what went wrong, and what to do next.

use std::{
    fmt::{self, Write as _},
    path::Path,
};

use chancery_client::{
    Error,
    reasons::{self, ReasonCode},
};
use chancery_files::FileError;
use serde::{Deserialize, Serialize};

use crate::{plain::plain, redaction::redacted};

/// The category of a failure, which determines the exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// A fault on this machine: a file, a key, the disk.
    Local,
    /// The command line is invalid.
    Usage,
    /// The command was rejected, and would be rejected again.
    Refused,
    /// No node could answer, and nothing was changed.
    Outage,
    /// The command may have been carried out: the user has to repeat it with its request id.
    Unknown,
    /// A check found a problem that needs an operator's attention.
    NeedsAttention,
}

impl Kind {
    /// The word that introduces a failure of this kind.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Local => "failed",
            Self::Usage => "usage",
            Self::Refused => "refused",
            Self::Outage => "outage",
            Self::Unknown => "unknown outcome",
            Self::NeedsAttention => "found",
        }
    }
}

/// Why a command did not succeed, and what to do next.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Failure {
    pub kind: Kind,
    /// The reason code, such as `RATE_LIMITED`. Empty if the failure has none.
    pub reason: String,
    pub message: String,
    /// What to do next; empty when the message says it.
    pub next: String,
}

impl Failure {
    /// A fault on this machine.
    pub fn local(message: impl fmt::Display) -> Self {
        Self::new(Kind::Local, message)
    }

    /// A local error that concerns the file or directory at `path`.
    pub fn of_file(path: &Path, error: impl fmt::Display) -> Self {
        Self::local(format_args!("`{}`: {error}", path.display()))
    }

    /// An invalid command line.
    pub fn usage(message: impl fmt::Display) -> Self {
        Self::new(Kind::Usage, message)
    }

    /// A command that was rejected.
    pub fn refused(message: impl fmt::Display) -> Self {
        Self::new(Kind::Refused, message)
    }

    /// A problem in the cluster that needs an operator's attention.
    pub fn needs_attention(message: impl fmt::Display) -> Self {
        Self::new(Kind::NeedsAttention, message)
    }

    /// A response that lacks the field `what`, because of a bug or a node of another release.
    pub fn unexpected(what: &str) -> Self {
        Self::new(
            Kind::Refused,
            format_args!("the node's response contains no {what}"),
        )
        .next(
            "the node may be running a different release; compare its version with `chancery \
             --version`",
        )
    }

    /// A failure of any kind, without a reason code.
    pub fn new(kind: Kind, message: impl fmt::Display) -> Self {
        Self {
            kind,
            reason: String::new(),
            message: message.to_string(),
            next: String::new(),
        }
    }

    /// Reads what a command prints with `--output json` when it fails.
    pub fn from_json(line: &str) -> Option<Self> {
        let json: serde_json::Value = serde_json::from_str(line).ok()?;
        let field = |name| Some(json.get("error")?.get(name)?.as_str()?.to_owned());
        let (label, kinds) = (
            field("kind")?,
            [Kind::Usage, Kind::Refused, Kind::Outage, Kind::Unknown],
        );
        Some(Self {
            kind: (kinds.into_iter().find(|it| it.label() == label)).unwrap_or(Kind::Local),
            reason: field("reason")?,
            message: field("message")?,
            next: field("next")?,
        })
    }

    /// Sets the reason code.
    #[must_use]
    pub fn with_reason(mut self, reason: ReasonCode) -> Self {
        self.reason = reason.into();
        self
    }

    /// Sets the reason code that a node or a gateway gave.
    #[must_use]
    pub fn with_relayed_reason(self, reason: String) -> Self {
        Self { reason, ..self }
    }

    /// Sets what to do next.
    #[must_use]
    pub fn next(mut self, next: impl fmt::Display) -> Self {
        self.next = next.to_string();
        self
    }

    /// The human-readable text. Control characters from the network are escaped, and secrets
    /// are removed.
    pub fn to_text(&self) -> String {
        format!("chancery: {}", self.joined_by("\n  "))
    }

    /// Like `to_text`, but on one line and without the program's name.
    pub fn to_line(&self) -> String {
        self.joined_by("; ")
    }

    fn joined_by(&self, separator: &str) -> String {
        let mut text = self.kind.label().to_owned();
        if !self.reason.is_empty() {
            let _ = write!(text, " [{}]", plain(&self.reason));
        }
        let _ = write!(text, ": {}", plain(&self.message));
        if !self.next.is_empty() {
            let _ = write!(text, "{separator}next: {}", plain(&self.next));
        }
        redacted(&text)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&redacted(&plain(&self.message)))
    }
}

impl std::error::Error for Failure {}

impl From<Error> for Failure {
    /// Converts the error of a read-only call, for which an unknown outcome is just an outage. For
    /// writes, use [`WriteRequest::failure`](crate::write::WriteRequest::failure).
    fn from(error: Error) -> Self {
        match error {
            Error::Refused(refusal) => refused(refusal),
            Error::Unavailable {
                last,
                refusal: Some(refusal),
            } => Self {
                kind: Kind::Outage,
                message: format!(
                    "no node could complete the request in time, and nothing was changed. Last \
                     error: {last}"
                ),
                ..refused(*refusal)
            },
            Error::Unavailable { last, .. } | Error::Unknown { last } => no_answer(&last),
            Error::Entropy(why) => Self::local(format_args!(
                "the operating system's random number generator failed: {why}"
            )),
            other => Self::new(Kind::Outage, other),
        }
    }
}

/// A refusal by the cluster, with the time to wait before a retry if there is one.
fn refused(refusal: chancery_client::Refusal) -> Failure {
    let next = match refusal.retry_after {
        Some(wait) if !wait.is_zero() => {
            let millis = u64::try_from(wait.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX);
            let wait = crate::time::DurationArg(std::time::Duration::from_millis(millis));
            format!("{}; wait {wait} first", refusal.remedy)
        }
        _ if refusal.reason == reasons::NO_CERTIFICATE => {
            format!(
                "if you use single sign-on, run `chancery login`; otherwise {}",
                refusal.remedy
            )
        }
        _ => refusal.remedy,
    };
    Failure {
        kind: Kind::Refused,
        message: if refusal.reason == reasons::EXPIRY_PAST {
            with_instants(&refusal.message, crate::time::instant)
        } else {
            refusal.message
        },
        reason: refusal.reason,
        next,
    }
}

/// Replaces the Unix times in an `EXPIRY_PAST` message with the text that `instant` returns.
fn with_instants(message: &str, instant: impl Fn(u64) -> Option<String>) -> String {
    let readable = |word: &str| {
        let digits = word.trim_end_matches(',');
        Some(word.replacen(digits, &instant(digits.parse().ok()?)?, 1))
    };
    let words = message.split(' ');
    Vec::from_iter(words.map(|it| readable(it).unwrap_or_else(|| it.to_owned()))).join(" ")
}

/// Classifies the last error when no node responded. TLS errors usually indicate local
/// misconfiguration, not an outage.
fn no_answer(last: &str) -> Failure {
    let mentions = |words: &[&str]| words.iter().any(|word| last.contains(word));
    let (kind, next) = if mentions(&["UnknownIssuer", "BadSignature"]) {
        (
            Kind::Local,
            "the node's certificate was not signed by the trusted root (the profile's \
             `root.pem`, or --root); check that the node belongs to this cluster, or copy the new \
             `root.pem` if the root CA was replaced. An enrolment secret, an access file or a copy \
             of the root CA's directory also contains the root, so replace that too",
        )
    } else if mentions(&[
        "certificate expired",
        "certificate not valid yet",
        "NotValidYet",
    ]) {
        (
            Kind::Local,
            "either this machine's clock is wrong (compare `date -u` with another machine), or \
             the node's certificate has expired (check the node's log, and run `chancery node \
             renew`)",
        )
    } else if mentions(&["NotValidForName"]) {
        (
            Kind::Local,
            "the node's certificate is not valid for this hostname; connect with a name that is \
             in the certificate, or add this name with `chancery settings set --server-name NAME` \
             and `chancery node renew --all`",
        )
    } else if mentions(&[
        "InvalidContentType",
        "NoApplicationProtocol",
        "HandshakeFailure",
    ]) {
        (
            Kind::Usage,
            "check the port: it must be the node's client port (`api_listen` in the node's \
             configuration), not its peer port or admin port",
        )
    } else {
        (
            Kind::Outage,
            "run `chancery node status` to see which nodes are reachable, then try again; if the \
             cluster's addresses have changed, update `endpoints` in the profile's client.toml",
        )
    };
    let message =
        format_args!("no node could answer in time, and nothing was changed. Last error: {last}");
    Failure::new(kind, message).next(next)
}

impl From<FileError> for Failure {
    /// Converts the error without adding a remedy, because its message already includes one.
    fn from(error: FileError) -> Self {
        Self::new(Kind::Local, error)
    }
}

/// The underlying error message, without the retry advice that is meant for writes.
pub fn last_error(error: &Error) -> String {
    match error {
        Error::Unavailable { last, .. } | Error::Unknown { last } => last.clone(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn error_text_has_the_kind_and_remedy_and_escapes_control_characters() {
        let failure = Failure::refused("no grant covers `x\u{1b}[2J`").next("ask for less");
        let text = failure.to_text();
        assert!(
            text.starts_with("chancery: refused: ") && text.ends_with("\n  next: ask for less")
        );
        assert!(!text.contains('\u{1b}'), "{text:?}");
    }

    #[test]
    fn a_rate_limit_error_says_how_long_to_wait() {
        let mut refusal =
            chancery_client::Refusal::new(Code::ResourceExhausted, "RATE_LIMITED", "too many");
        refusal.retry_after = Some(std::time::Duration::from_millis(1_500));
        let text = refused(refusal).to_text();
        assert!(text.contains("wait 1s 500ms first"), "{text}");
    }

    #[test]
    fn outages_keep_the_nodes_reason_and_tls_errors_are_classified_as_local() {
        let mut refusal =
            chancery_client::Refusal::new(Code::Unavailable, "CHECK_ONLY", "node 2 only checks");
        refusal.remedy = "ask another node".to_owned();
        let answered = Error::Unavailable {
            last: "a:1: node 2 only checks".to_owned(),
            refusal: Some(Box::new(refusal)),
        };
        let failure = Failure::from(answered);
        assert_eq!(
            (failure.kind, &*failure.reason),
            (Kind::Outage, "CHECK_ONLY")
        );
        assert_eq!(failure.next, "ask another node");
        assert_eq!(no_answer("a:1: connection refused").kind, Kind::Outage);
        let elsewhere = no_answer("a:1: invalid peer certificate: UnknownIssuer");
        assert_eq!(elsewhere.kind, Kind::Local);
        let early = no_answer("a:1: invalid peer certificate: certificate not valid yet: …");
        assert!(early.next.contains("clock"), "{early:?}");
    }

    #[test]
    fn unix_times_in_messages_are_formatted_as_rfc_3339() {
        let message = "the registration would end at 60, which is past";
        assert_eq!(
            with_instants(message, crate::time::instant),
            "the registration would end at 1970-01-01T00:01:00Z, which is past"
        );
    }
}
