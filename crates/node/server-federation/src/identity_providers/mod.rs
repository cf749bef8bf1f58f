//! Tokens from trusted identity providers, with which processes enrol: fetches each provider's
//! public keys, and validates its tokens.

mod claims;
#[cfg(any(test, fuzzing))]
#[allow(clippy::unwrap_used)]
pub mod fuzz_targets;
mod jwks;
mod keys;
mod kubernetes;
mod operator_name;
mod review;
mod stored_jwks;
mod token;

pub use claims::MAY_ACT;
pub use jwks::ProviderJwks;
pub use keys::ProviderKeys;
pub use kubernetes::KubernetesAccess;
pub use operator_name::escape_address;
pub use review::TokenReviewer;
pub use stored_jwks::{join_roots, roots_of, split_roots};
pub use token::{ProviderToken, Purpose, TokenError, check, issuer_of};
pub(crate) use token::{signed_claims, signed_hash};
