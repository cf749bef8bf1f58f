//! A fuzz target for each parser of this crate (see `chancery-fuzzing`).

pub use crate::{
    identity_providers::fuzz_targets::{
        identity_provider_issuer, provider_claims, provider_key_set,
    },
    trust_domains::fuzz_targets::trust_bundle,
};
