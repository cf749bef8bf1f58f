//! The result of classifying a request.

use serde_json::{Map, Value};

/// One thing that a request does. Its [`Definition`](super::Definition) says whether it only reads,
/// and which arguments name resources.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Operation {
    /// The name, such as `issues.read`.
    pub name: String,
    /// The arguments whose values are known.
    pub arguments: Map<String, Value>,
    /// The arguments that could not be read, with the cause. They satisfy no limit, not even absence.
    pub unknown: Vec<(String, Unclassified)>,
    /// The arguments that satisfy every limit, because a later request or message has their values.
    pub any: Vec<String>,
    /// The arguments that only the upstream server can resolve.
    pub lookups: Vec<Lookup>,
    /// An operation with the same arguments that allows this one without a credential.
    pub anonymous: Option<String>,
    /// An argument that stands for every value that begins with it, as in a listing.
    pub prefix: Option<String>,
    /// Whether the resource belongs to another host than the request's.
    pub is_at_other_host: bool,
}

/// An opaque ID that determines an argument.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lookup {
    /// The argument's name.
    pub argument: String,
    /// The ID in the request.
    pub id: String,
}

/// Why a request's operations, or one of their arguments, are not known.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unclassified {
    /// No route matches.
    #[error("the request is none of the connection's operations")]
    NoRoute,
    /// The classifier needs the whole body.
    #[error("the request's body could not be read")]
    NeedsBody,
    /// The classifier needs more of the beginning of the body.
    #[error("the request's body is incomplete")]
    NeedsMore,
    /// The request is malformed or ambiguous.
    #[error("{0}")]
    Invalid(String),
}

pub(super) fn invalid(why: impl Into<String>) -> Unclassified {
    Unclassified::Invalid(why.into())
}

impl Operation {
    /// An operation without arguments.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            ..Self::default()
        }
    }

    /// Sets an argument. Like the other builder methods, it replaces what was known of it.
    #[must_use]
    pub fn with(mut self, argument: &str, value: impl Into<Value>) -> Self {
        self.forget(argument);
        self.arguments.insert(argument.to_owned(), value.into());
        self
    }

    /// Adds to [`Self::unknown`].
    #[must_use]
    pub fn with_unknown(mut self, argument: &str, why: impl Into<String>) -> Self {
        self.forget(argument);
        self.unknown.push((argument.to_owned(), invalid(why)));
        self
    }

    /// Adds to [`Self::any`].
    #[must_use]
    pub fn with_any(mut self, argument: &str) -> Self {
        self.forget(argument);
        self.any.push(argument.to_owned());
        self
    }

    /// Adds to [`Self::lookups`].
    #[must_use]
    pub fn with_lookup(mut self, argument: &str, id: impl Into<String>) -> Self {
        self.forget(argument);
        self.lookups.push(Lookup {
            argument: argument.to_owned(),
            id: id.into(),
        });
        self
    }

    /// Sets [`Self::anonymous`].
    #[must_use]
    pub fn or_anonymously(mut self, name: impl Into<String>) -> Self {
        self.anonymous = Some(name.into());
        self
    }

    /// Why an argument could not be read, if it could not.
    #[must_use]
    pub fn why_unknown(&self, argument: &str) -> Option<&Unclassified> {
        self.unknown
            .iter()
            .find(|it| it.0 == argument)
            .map(|it| &it.1)
    }

    fn forget(&mut self, argument: &str) {
        self.arguments.remove(argument);
        self.unknown.retain(|it| it.0 != argument);
        self.any.retain(|it| it != argument);
        self.lookups.retain(|it| it.argument != argument);
    }
}
