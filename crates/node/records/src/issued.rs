//! What a mint passes to the recorder.

use std::{fmt, net::IpAddr};

use chancery_credential::{
    Audience, AudiencePattern, Claims, GrantSetName, KeyThumbprint, OwnerName, Revision, Scopes,
    SpiffeId, TokenId,
};

/// The facts of a token that are recorded: limited in size, and without the token itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Issued {
    pub id: TokenId,
    /// The key that authenticated the request for the token.
    pub key: KeyThumbprint,
    pub subject: SpiffeId,
    /// The agents that act for the subject, the outermost first.
    pub actors: Vec<SpiffeId>,
    pub owners: Vec<OwnerName>,
    pub audience: Audience,
    pub grant_sets: Vec<GrantSetName>,
    pub ancestors: Vec<TokenId>,
    pub scopes: Scopes,
    /// The grant that allowed the token; `None` if no grant was needed.
    pub grant: Option<GrantUsed>,
    /// The requester's address. Only its network prefix is stored.
    pub address: Option<IpAddr>,
    pub rev: Revision,
    /// When the token was issued, in seconds since the Unix epoch.
    pub issued_at: u64,
    /// When the token expires, in seconds since the Unix epoch.
    pub expires_at: u64,
    /// Whether the token is bound to a certificate or a key.
    pub bound: bool,
    /// Whether the token is in a status list. Its id encodes the index.
    pub listed: bool,
    /// Whether the token was minted before anybody needed it. It is not stored.
    pub is_prefetch: bool,
}

/// The grant that allowed a token.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct GrantUsed {
    /// The grant set that contains the grant; `None` for an inline grant.
    pub set: Option<GrantSetName>,
    /// The grant's audience pattern.
    pub audience: AudiencePattern,
}

impl fmt::Display for GrantUsed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(set) = &self.set {
            write!(f, "{set}: ")?;
        }
        self.audience.fmt(f)
    }
}

impl Issued {
    /// Takes the facts from the token's claims, and the key that the requester proved. The texts
    /// are shared, not copied.
    pub fn new(claims: Claims, key: KeyThumbprint) -> Self {
        let bound = !claims.is_bearer();
        // Every field is named, so that a new claim does not compile before somebody decides
        // whether to record it.
        let Claims {
            iss: _,
            sub,
            aud,
            // Not recorded, because it equals the first entry of `act`, or else `sub`.
            client_id: _,
            iat,
            exp,
            jti,
            scope,
            rev,
            own,
            set,
            anc,
            act,
            cnf: _,
            narrowed: _,
        } = claims;
        Self {
            id: jti,
            key,
            subject: sub,
            actors: act,
            owners: own,
            audience: aud,
            grant_sets: set,
            ancestors: anc,
            scopes: scope,
            grant: None,
            address: None,
            rev,
            issued_at: iat,
            expires_at: exp,
            bound,
            listed: false,
            is_prefetch: false,
        }
    }
}
