//! What a node fetches from other systems and verifies.
//!
//! - [`identity_providers`]: the JWKS and tokens of OIDC issuers ("platforms" in the API).
//! - [`trust_domains`]: the bundles of other SPIFFE trust domains.
//! - [`suspensions`]: suspensions that propagate between federated clusters.

#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzz_targets;
pub mod identity_providers;
pub mod suspensions;
pub mod trust_domains;
