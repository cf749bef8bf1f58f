//! Why the state machine rejects a committed command.

use std::fmt;

use chancery_credential::SpiffeId;
pub use chancery_reasons::rejection::{Kind, Reason};

/// Why a command was rejected, with the offending value. It is recorded with the request, so it
/// holds only a code and that value; the message is made when it is shown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct Rejection {
    reason: Reason,
    about: Box<str>,
}

impl Rejection {
    /// A rejection because of `about`: an id, a name, a number or some arithmetic.
    #[must_use]
    pub fn new(reason: Reason, about: impl fmt::Display) -> Self {
        Self {
            reason,
            about: about.to_string().into_boxed_str(),
        }
    }

    /// The same rejection with the id of the agent that caused it, for commands that name several
    /// agents. Unchanged if it names that agent already.
    pub(crate) fn of_agent(self, id: &SpiffeId) -> Self {
        if *self.about == *id.as_str() {
            return self;
        }
        Self::new(self.reason, format_args!("{} (agent {id})", self.about))
    }

    /// The reason.
    #[must_use]
    pub const fn reason(&self) -> Reason {
        self.reason
    }

    /// The offending value.
    #[must_use]
    pub fn about(&self) -> &str {
        &self.about
    }

    /// The stable `UPPER_SNAKE` reason code, used in the API and on disk.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        self.reason.code()
    }

    /// The kind of the reason, which decides the gRPC status.
    #[must_use]
    pub const fn kind(&self) -> Kind {
        self.reason.kind()
    }

    /// What is wrong.
    #[must_use]
    pub fn fault(&self) -> String {
        self.reason.fault().replace("{}", &self.about)
    }

    /// What to do about it.
    #[must_use]
    pub const fn remedy(&self) -> &'static str {
        self.reason.remedy()
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.fault(), self.remedy())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn reason_codes_are_unique_upper_snake_case_and_round_trip() {
        let mut seen = BTreeSet::new();
        for reason in Reason::ALL {
            assert_eq!(Reason::from_code(reason.code()), Some(*reason));
            assert!(seen.insert(reason.code()), "{reason:?}");
            let upper = |byte: u8| byte.is_ascii_uppercase() || byte == b'_';
            assert!(reason.code().bytes().all(upper), "{reason:?}");
        }
        assert_eq!(Reason::from_code("WHATEVER"), None);
    }

    #[test]
    fn every_reason_says_what_is_wrong_and_what_to_do() {
        for reason in Reason::ALL {
            let rejection = Rejection::new(*reason, "this");
            for text in [&*rejection.fault(), rejection.remedy()] {
                assert!(text.len() > 5 && !text.contains("{}"), "{reason:?}: {text}");
                // The message and the remedy are joined into one sentence.
                assert!(
                    !text.contains(": ") && !text.ends_with('.'),
                    "{reason:?}: {text}"
                );
            }
        }
    }

    #[test]
    fn a_rejection_message_includes_the_offending_value() {
        let rejection = Rejection::new(Reason::OwnerUnknown, "treasury");
        assert_eq!(
            rejection.to_string(),
            "owner treasury is not known: check the name with `chancery owner list`, or add the \
             owner with `chancery owner add`"
        );
        assert_eq!(rejection.code(), "OWNER_UNKNOWN");
        assert_eq!(rejection.kind(), Kind::NotFound);
    }
}
