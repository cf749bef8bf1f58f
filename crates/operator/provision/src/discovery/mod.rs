//! The OIDC discovery document and JWKS that providers such as AWS STS use to verify assertions,
//! and the places where they are published.

mod destination;
mod documents;

pub use self::{
    destination::Destination,
    documents::{DISCOVERY_PATH, Issuer, JWKS_PATH, NOT_PUBLIC_REMEDY, is_private, settings},
};
