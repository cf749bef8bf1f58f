//! The documents with which providers verify assertions, and where they are published.

mod destination;
mod documents;

pub use self::{
    destination::Destination,
    documents::{DISCOVERY_PATH, Issuer, JWKS_PATH, NOT_PUBLIC_REMEDY, is_private, settings},
};
