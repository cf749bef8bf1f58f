//! The numeric ids that the cluster assigns, each with its own type.

use std::fmt;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($repr:ty)) => {
        $(#[$doc])*
        #[derive(Copy, Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $repr);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl From<$repr> for $name {
            fn from(number: $repr) -> Self {
                Self(number)
            }
        }

        impl From<$name> for $repr {
            fn from(number: $name) -> Self {
                number.0
            }
        }

        impl std::str::FromStr for $name {
            type Err = std::num::ParseIntError;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                text.parse().map(Self)
            }
        }
    };
}

pub(crate) use number;

number! {
    /// An instance's number: the revision at which it enrolled, so none is used twice.
    InstanceNumber(u64)
}

number! {
    /// A signing key's number, assigned in order by the replicated log and never reused under one
    /// cluster ID. It is the first 32 bits of every [`TokenId`](crate::TokenId) that the key signs.
    SigningKeyNumber(u32)
}

number! {
    /// A node's number: assigned when it is admitted, never reused.
    NodeNumber(u64)
}

number! {
    /// The number of an epoch, which is one generation of signing keys.
    EpochNumber(u64)
}
