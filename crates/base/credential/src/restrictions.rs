//! Optional claims that restrict how a token can be used.

use crate::public_key::KeyId;
use crate::spiffe::SpiffeId;
use crate::tool_call::{MAX_TOOL_CALLS, ToolCalls};
use crate::transaction::Transaction;

/// A token's restrictions beyond its scopes. A verifier that predates them sees only the scopes,
/// and refuses tokens that are bound to a DPoP key or to one request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restrictions {
    /// The thumbprint of the DPoP key that the token is bound to (`cnf.jkt`, RFC 9449 §6.1). A
    /// token cannot be bound to both a key and a certificate.
    pub key: Option<KeyId>,
    /// The agent that may exchange this token to act on behalf of its subject (`may_act`, RFC 8693
    /// §4.4).
    pub may_act: Option<SpiffeId>,
    /// How many more times the token may be delegated (`depth`). If absent, only the limit of 8
    /// actors applies.
    pub depth: Option<u8>,
    /// The tool calls that the token allows (`authorization_details`, RFC 9396), as at most 16
    /// entries. If there are none, only the token's scopes apply.
    pub tool_calls: Vec<ToolCalls>,
    /// The single request that the token is bound to (`request`).
    pub transaction: Option<Transaction>,
    /// Whether the token is a JWT-SVID, which proves its subject's identity but grants no access.
    pub svid: bool,
}

impl Restrictions {
    /// No restrictions.
    pub const NONE: &Self = &Self {
        key: None,
        may_act: None,
        depth: None,
        tool_calls: Vec::new(),
        transaction: None,
        svid: false,
    };

    /// Boxes the restrictions, or returns `None` if there are none.
    #[must_use]
    pub fn boxed(self) -> Option<Box<Self>> {
        (self != *Self::NONE).then(|| Box::new(self))
    }

    /// Whether `svid` is the only restriction, as a JWT-SVID requires.
    fn is_only_svid(&self) -> bool {
        let svid = Self {
            svid: true,
            ..Self::NONE.clone()
        };
        *self == svid
    }

    pub(crate) fn are_sound(&self) -> bool {
        self.tool_calls.len() <= MAX_TOOL_CALLS
            && self.tool_calls.iter().all(ToolCalls::is_sound)
            && self.transaction.as_ref().is_none_or(Transaction::is_sound)
            && (!self.svid || self.is_only_svid())
    }
}
