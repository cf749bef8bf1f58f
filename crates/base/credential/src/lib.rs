//! The credential itself: its subject, what it allows, and how it is written, signed and read back.
//!
//! This crate never decides whether a credential is *valid*: it has no clock, no IO and no list of
//! revocations. `chancery-revocation` decides that.
//!
//! ```text
//!  Claims ──SigningKey::sign_token──► header.payload.signature
//!                                             │
//!                                  UnverifiedToken::parse      (form and limits)
//!                                             │
//!                     .verify(TokenKey)                        (signature)
//!                                             ▼
//!                                     Verified<Claims>
//! ```
//!
//! - ids: [`SpiffeId`], [`TokenId`], [`OwnerName`], [`Subject`], the numbers;
//! - positions in the log: [`Revision`], [`ClusterId`], [`ConsistencyToken`];
//! - what a token may allow: [`Scopes`], [`Audience`], [`Grant`] and its patterns;
//! - keys: [`SigningKey`] and [`P256SigningKey`] in their [`KeyMemory`], [`TokenKey`],
//!   [`PeerSigningKey`], [`Jwks`];
//! - the token: [`Claims`], [`ExtraClaims`], [`UnverifiedToken`], [`Verified`];
//! - where its status can be read: [`StatusPosition`], [`StatusReference`];
//! - what narrows it: [`Restrictions`], [`ToolCalls`], [`Transaction`];
//! - proofs that come with it: [`DpopProof`], [`DpopNonce`].

// Only `raw_signature` and `raw_p256_signature` allow unsafe code, to call into C.
#![deny(unsafe_code)]

mod algorithm;
mod alphabet;
mod api_kind;
mod audience;
mod audience_rule;
mod base64url;
mod certificate_statement;
mod claim_rule;
mod claims;
mod claims_json;
mod connection;
mod consistency;
mod decode;
mod dpop;
mod dpop_nonce;
mod encode;
mod extra_claims;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
#[allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]
pub mod fuzz_targets;
mod grant;
mod json;
mod jwk;
mod key_memory;
mod malformed;
mod name;
mod name_ref;
mod note;
mod number;
mod onward;
mod p256_key;
mod p256_signing_key;
mod pattern;
mod peer;
mod public_key;
mod public_signing_keys;
mod raw_p256_signature;
mod raw_signature;
mod restrictions;
mod scope;
mod seen_proofs;
mod signing_key;
mod spiffe;
mod statement;
mod status_list;
mod subject;
mod thumbprint;
mod token;
mod token_id;
mod token_key;
mod tool_call;
mod transaction;
mod typed_subject;
mod verified;
mod wiped_stack;

pub use algorithm::{Algorithm, AlgorithmError};
#[doc(hidden)]
pub use api_kind::{ApiKind, UnknownApiKind};
pub use audience::{Audience, AudienceError, AudiencePattern, CHECKS_AUDIENCE};
pub use audience_rule::AudienceRule;
pub use base64url::EncodingError;
pub use certificate_statement::{CERTIFICATE_STATEMENT, CertificateStatement};
#[doc(hidden)]
pub use claim_rule::ClaimRule;
pub use claims::{Claims, MAX_ACTORS, MAX_ANCESTORS, MAX_GRANT_SETS, MAX_OWNERS};
pub use connection::{ConnectionName, ConnectionNameError};
pub use consistency::{ClusterId, ConsistencyToken, Revision};
pub use dpop::{DpopError, DpopProof, DpopTarget};
pub use dpop_nonce::DpopNonce;
pub use extra_claims::ExtraClaims;
pub use grant::{Conditions, Grant};
pub use jwk::{Jwk, Jwks};
pub use key_memory::{KeyBytes, KeyMemory};
pub use malformed::{Defect, Malformed, Part};
pub use name::{GrantSetName, NameError, OwnerName, PrincipalName};
pub use name_ref::{Name, NameRef};
pub use number::{EpochNumber, InstanceNumber, NodeNumber, SigningKeyNumber};
#[doc(hidden)]
pub use onward::{Onward, OnwardRule};
pub use p256_key::P256PublicKey;
pub use p256_signing_key::{NoKey, P256SigningKey, SuspensionMessageKind};
pub use peer::{PeerPublicKey, PeerSigningKey, RemoteKey};
pub use public_key::{BadSignature, Ed25519PublicKey, KeyError, KeyId};
pub use public_signing_keys::PublicSigningKeys;
pub use restrictions::Restrictions;
pub use scope::{Scope, ScopeError, ScopePattern, Scopes};
pub use seen_proofs::SeenProofs;
pub use signing_key::SigningKey;
pub use spiffe::{SpiffeId, SpiffeIdError, TrustDomain};
pub use status_list::{StatusListId, StatusListIdError, StatusPosition, StatusReference};
pub use subject::{Subject, SubjectError};
pub use thumbprint::{CertificateThumbprint, KeyThumbprint, SecretHash};
pub use token::{MAX_TOKEN_BYTES, UnverifiedToken};
pub use token_id::TokenId;
pub use token_key::TokenKey;
pub use tool_call::{
    Alternative, Alternatives, ArgumentLimit, ArgumentValues, MAX_TOOL_CALLS, RESERVED_OPERATIONS,
    RuleKind, ToolCall, ToolCallRefusal, ToolCalls, are_extended_rules, check_tool_call,
    common_tool_calls, covers_tool_calls, excess_tool_calls, is_provider_operation,
    is_reserved_operation, may_bypass_approval,
};
pub use transaction::Transaction;
pub use typed_subject::{TemplateHash, TypedSubject};
pub use verified::Verified;

/// How every join token begins.
#[doc(hidden)]
pub const JOIN_TOKEN_PREFIX: &str = "chancery-join-";
