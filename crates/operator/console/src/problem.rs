//! Error messages for pages.

use askama::{Template, filters::HtmlSafe};
use chancery_admin::Failure;
use chancery_client::{Error, reasons};

use crate::text::sentence;

/// An error message and its remedy, rendered as an HTML paragraph.
#[derive(Debug, Clone, PartialEq, Eq, Template)]
#[template(
    ext = "html",
    source = r#"<p class="problem">{{ what }}{% if !next.is_empty() %} {{ next }}{% endif %}</p>"#
)]
pub(crate) struct Problem {
    pub(crate) what: String,
    pub(crate) next: String,
    /// The cluster's reason code; empty if it gave none.
    pub(crate) reason: String,
}

// Its template escapes what it shows.
impl HtmlSafe for Problem {}

impl Problem {
    pub(crate) fn new(what: impl Into<String>, next: impl Into<String>) -> Self {
        Self {
            what: what.into(),
            next: next.into(),
            reason: String::new(),
        }
    }

    /// Whether the error means that the agent is not registered.
    pub(crate) fn is_unknown(&self) -> bool {
        self.reason == reasons::AGENT_UNKNOWN
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        match error {
            Error::Refused(refusal) => Self {
                what: sentence([refusal.message]),
                next: sentence([refusal.remedy]),
                reason: refusal.reason,
            },
            Error::Unavailable {
                refusal: Some(refusal),
                ..
            } => Self {
                what: sentence([format!("no node can answer: {}", refusal.message)]),
                next: String::new(),
                reason: refusal.reason,
            },
            Error::Unavailable { last, .. } | Error::Unknown { last } => {
                Self::new(sentence([format!("no node has answered: {last}")]), "")
            }
            other => Self::new(sentence([other.to_string()]), ""),
        }
    }
}

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Self {
        Self {
            what: sentence([failure.message]),
            next: sentence([failure.next]),
            reason: failure.reason,
        }
    }
}
