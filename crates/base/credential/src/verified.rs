//! The type that proves that a signature was checked.

use std::ops::Deref;

use crate::claims::Claims;
use crate::extra_claims::ExtraClaims;

/// A value whose signature verified with the key that it names. Only this crate makes one, so a
/// function that takes `Verified<T>` never gets an unchecked value. It says nothing about time,
/// audience or revocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified<T>(T, ExtraClaims);

impl Verified<Claims> {
    /// The claims that `Claims` has no field for, such as the tenant. The verified signature covers
    /// them too.
    #[must_use]
    pub const fn extra_claims(&self) -> &ExtraClaims {
        &self.1
    }
}

impl<T> Verified<T> {
    pub(crate) const fn witness(value: T, extra: ExtraClaims) -> Self {
        Self(value, extra)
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
