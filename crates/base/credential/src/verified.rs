//! The type that proves that a signature was checked.

use std::ops::Deref;

/// A value whose signature verified with the key that it names. Only this crate makes one, so a
/// function that takes `Verified<T>` never gets an unchecked value. It says nothing about time,
/// audience or revocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified<T>(T);

impl<T> Verified<T> {
    pub(crate) const fn witness(value: T) -> Self {
        Self(value)
    }

    /// The value without the proof that it was checked.
    #[must_use]
    pub fn into_inner(self) -> T {
        self.0
    }
}

impl<T> Deref for Verified<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}
