//! The claims of a token.

use crate::audience::Audience;
use crate::consistency::Revision;
use crate::malformed::{Defect, Malformed};
use crate::name::{GrantSetName, OwnerName};
use crate::restrictions::Restrictions;
use crate::scope::Scopes;
use crate::spiffe::SpiffeId;
use crate::thumbprint::CertificateThumbprint;
use crate::token_id::TokenId;

/// Maximum number of owners that a token names: those of `sub` and of every actor together.
pub const MAX_OWNERS: usize = 8;
/// Maximum number of grant sets that a token names.
pub const MAX_GRANT_SETS: usize = 8;
/// Maximum number of tokens that a token names as its ancestors.
pub const MAX_ANCESTORS: usize = 8;
/// Maximum number of actors of a token, nested one inside the other.
pub const MAX_ACTORS: usize = 8;

const MAX_ISSUER_BYTES: usize = 512;

/// The claims of an access token (RFC 9068 §2.2), with Chancery's own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claims {
    /// The cluster's issuer URL: 1 to 512 visible ASCII characters.
    pub iss: String,
    /// The SPIFFE ID of the agent or person on whose behalf the token is used.
    pub sub: SpiffeId,
    /// The audience: the service that the token is for. A token has exactly one audience.
    pub aud: Audience,
    /// The agent that requested the token: the outermost actor in `act`, or `sub` if there is no
    /// actor.
    pub client_id: SpiffeId,
    /// When the token was issued, in seconds since the Unix epoch.
    pub iat: u64,
    /// When the token expires, in seconds since the Unix epoch. Always later than `iat`.
    pub exp: u64,
    /// The token's unique id, which includes the number of its signing key.
    pub jti: TokenId,
    /// The scopes that the token allows. The claim is omitted if there are none.
    pub scope: Scopes,
    /// The last revision that had changed the revocation state when the token was minted. The token
    /// is revoked if this is below the watermark of any of its subjects.
    pub rev: Revision,
    /// The owners of `sub` and of every actor. At most 8.
    pub own: Vec<OwnerName>,
    /// The grant sets that the token was minted under. At most 8.
    pub set: Vec<GrantSetName>,
    /// The ids of the tokens that this token was derived from by token exchange. At most 8.
    pub anc: Vec<TokenId>,
    /// The agents that act on behalf of `sub` (RFC 8693 §4.1), with the current actor outermost. At
    /// most 8.
    pub act: Vec<SpiffeId>,
    /// The thumbprint of the client certificate that the token is bound to (RFC 8705 §3.1). Absent
    /// for a bearer token, and for a token that is bound to a key.
    pub cnf: Option<CertificateThumbprint>,
    /// The token's optional restrictions. Read them with [`restrictions`](Self::restrictions).
    pub narrowed: Option<Box<Restrictions>>,
}

impl Claims {
    /// The agent that acts: the outermost actor, or `sub`.
    #[must_use]
    pub fn acting_agent(&self) -> &SpiffeId {
        self.act.first().unwrap_or(&self.sub)
    }

    /// The token's restrictions other than its scopes.
    #[must_use]
    pub fn restrictions(&self) -> &Restrictions {
        self.narrowed.as_deref().unwrap_or(Restrictions::NONE)
    }

    /// Whether anybody who has the token can use it.
    #[must_use]
    pub fn is_bearer(&self) -> bool {
        self.cnf.is_none() && self.restrictions().key.is_none()
    }

    /// Validates the issuer, the list lengths, the lifetime, `client_id` and the restrictions.
    pub(crate) fn check(&self) -> Result<(), Malformed> {
        check_issuer(&self.iss)?;
        at_most("own", self.own.len(), MAX_OWNERS)?;
        at_most("set", self.set.len(), MAX_GRANT_SETS)?;
        at_most("anc", self.anc.len(), MAX_ANCESTORS)?;
        at_most("act", self.act.len(), MAX_ACTORS)?;
        if self.exp <= self.iat {
            return Err(Malformed::Lifetime);
        }
        if self.client_id != *self.acting_agent() {
            return Err(Malformed::Client);
        }
        if let Some(restrictions) = &self.narrowed {
            if self.cnf.is_some() && restrictions.key.is_some() {
                return Err(Malformed::Confirmation);
            }
            if !restrictions.are_sound() {
                return Err(Malformed::Restrictions);
            }
        }
        Ok(())
    }
}

pub(crate) fn at_most(claim: &'static str, length: usize, most: usize) -> Result<(), Malformed> {
    if length > most {
        let defect = Defect::TooMany(most);
        return Err(Malformed::Claim { claim, defect });
    }
    Ok(())
}

fn check_issuer(iss: &str) -> Result<(), Malformed> {
    let length = (1..=MAX_ISSUER_BYTES).contains(&iss.len());
    if length && iss.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Ok(());
    }
    Err(Malformed::Claim {
        claim: "iss",
        defect: Defect::Expected("1 to 512 visible ASCII characters"),
    })
}
