//! Conversions between the released types of the API and the current ones.
//!
//! `From` converts a released value, which loses nothing. `to_released` drops what was added since.

use prost::Message;

use crate::{api, v1};

/// Reads one version of a message as another. `buf breaking` keeps their encodings compatible, so
/// decoding cannot fail.
fn transcode<T: Message + Default>(message: &impl Message) -> T {
    T::decode(message.encode_to_vec().as_slice()).unwrap_or_default()
}

macro_rules! message {
    ($name:ident) => {
        impl From<v1::$name> for api::$name {
            #[inline]
            fn from(released: v1::$name) -> Self {
                transcode(&released)
            }
        }

        impl api::$name {
            /// This message without the fields that the SDK's type lacks.
            #[inline]
            #[must_use]
            pub fn to_released(&self) -> v1::$name {
                transcode(self)
            }
        }
    };
}

macro_rules! enumeration {
    ($name:ident) => {
        impl From<v1::$name> for api::$name {
            #[inline]
            fn from(released: v1::$name) -> Self {
                Self::try_from(i32::from(released)).unwrap_or_default()
            }
        }

        impl api::$name {
            /// This value, or the default if the SDK's type lacks it.
            #[inline]
            #[must_use]
            pub fn to_released(self) -> v1::$name {
                v1::$name::try_from(i32::from(self)).unwrap_or_default()
            }
        }
    };
}

include!(concat!(env!("OUT_DIR"), "/released/conversions.rs"));
