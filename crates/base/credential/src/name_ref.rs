//! Names that stay in the message in which they arrived.

use std::{fmt::Debug, hash::Hash, marker::PhantomData};

/// A kind of text with a syntax, such as a SPIFFE ID.
pub trait Name: AsRef<str> + Clone + Debug + Eq + Hash {
    /// Checks `text` as parsing does, but does not copy it.
    fn parse_in_place(text: &str) -> Option<NameRef<'_, Self>>;

    /// Copies a name out of its message.
    fn copy_of(name: &NameRef<'_, Self>) -> Self;
}

/// Borrowed text that is a valid `N`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameRef<'t, N>(&'t str, PhantomData<N>);

impl<'t, N> NameRef<'t, N> {
    pub(crate) const fn valid(text: &'t str) -> Self {
        Self(text, PhantomData)
    }
}

impl<N> AsRef<str> for NameRef<'_, N> {
    fn as_ref(&self) -> &str {
        self.0
    }
}
