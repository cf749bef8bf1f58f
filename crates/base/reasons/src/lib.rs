//! Reason codes: the stable names of refusals and failures.
//!
//! Code that refuses something takes a [`ReasonCode`], so every code is declared here, with its
//! cause and its remedy. Code that reads a reason code has a string, because a newer node can send
//! one that this release does not know. It compares that string with this crate's constants.

#![forbid(unsafe_code)]

use std::fmt;

/// Declares each code as a [`ReasonCode`], and as a string.
macro_rules! declare {
    ($($code:ident $description:expr;)*) => {
        impl crate::ReasonCode {
            $(#[doc = $description] pub const $code: Self = Self(stringify!($code));)*
        }

        /// The codes as strings.
        pub(crate) mod strings {
            $(#[doc = $description] pub const $code: &str = stringify!($code);)*
        }
    };
}

#[doc(hidden)]
pub mod catalogue;
mod class;
#[doc(hidden)]
pub mod rejection;

pub use catalogue::strings::*;
pub use class::{CLASSES, Class, class_of, means_stop};
pub use rejection::strings::*;

/// A reason code that this release declares.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReasonCode(&'static str);

impl ReasonCode {
    /// The code as it is sent and stored, such as `AGENT_SUSPENDED`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        self.0
    }
}

impl fmt::Display for ReasonCode {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(self.0)
    }
}

impl From<ReasonCode> for String {
    fn from(code: ReasonCode) -> Self {
        code.0.to_owned()
    }
}

impl PartialEq<&str> for ReasonCode {
    fn eq(&self, other: &&str) -> bool {
        self.0 == *other
    }
}
