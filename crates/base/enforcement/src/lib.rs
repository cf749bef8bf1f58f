//! The logic that all enforcement points share, apart from token verification. It checks a call's
//! proof of possession and tool limits, throttles agents, and buffers records for the call log.
//!
//! The SDK's verifiers and the nodes both use this crate. Only the items that the SDK exports are
//! part of its stable API.

#![forbid(unsafe_code)]

mod batch;
mod buffer;
mod call;
mod decision;
mod ended;
mod entry;
mod rejected;
mod throttles;
pub mod tool_limit;

pub use self::{
    batch::Batch,
    buffer::{Buffer, BufferedCalls},
    call::{Expectations, IncomingCall, KeyProof, Presented, RecordCall, RequiredToken},
    decision::{Allowed, BindingCheck, Coverage, decide},
    ended::{Ended, check_not_revoked, ids_of, subjects_of},
    entry::Entry,
    rejected::Rejected,
    throttles::Throttles,
};

#[cfg(test)]
fn claims() -> chancery_credential::Claims {
    use chancery_credential::{Claims, Revision, Scopes, SigningKeyNumber, TokenId};
    Claims {
        iss: "https://chancery.example.org".to_owned(),
        sub: "spiffe://example.org/planner".parse().unwrap(),
        aud: "https://ledger.example/v1".parse().unwrap(),
        client_id: "spiffe://example.org/planner".parse().unwrap(),
        iat: 1,
        exp: 2,
        jti: TokenId::new(SigningKeyNumber(1), [1; 12]),
        scope: Scopes::default(),
        rev: Revision(10),
        own: Vec::new(),
        set: Vec::new(),
        anc: Vec::new(),
        act: Vec::new(),
        cnf: None,
        narrowed: None,
    }
}
