//! The services for identity providers and other trust domains.

pub(crate) mod bundle;
pub(crate) mod identity_providers;
pub(crate) mod people;
pub(crate) mod provider_tokens;
mod sign_in;
pub(crate) mod trust_domains;
