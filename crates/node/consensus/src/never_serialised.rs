//! openraft requires its application types to implement serde. Chancery sends and stores its own
//! protobuf messages instead, so these implementations always fail: code that would encode a type
//! by serde is found at its first use.

macro_rules! never_serialised {
    ($type:ty) => {
        impl serde::Serialize for $type {
            fn serialize<S: serde::Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
                Err(serde::ser::Error::custom(concat!(
                    stringify!($type),
                    " is encoded by chancery.log.v1 only"
                )))
            }
        }

        impl<'de> serde::Deserialize<'de> for $type {
            fn deserialize<D: serde::Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
                Err(serde::de::Error::custom(concat!(
                    stringify!($type),
                    " is decoded by chancery.log.v1 only"
                )))
            }
        }
    };
}

pub(crate) use never_serialised;
