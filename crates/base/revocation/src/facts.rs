//! The claims of a token that decide whether it is still valid.

use chancery_credential::{
    Claims, Defect, GrantSetName, KeyId, MAX_ACTORS, MAX_ANCESTORS, MAX_GRANT_SETS, MAX_OWNERS,
    Malformed, OwnerName, Revision, SpiffeId, TokenId,
};

/// All the claims of a token that revocation depends on. Omitting one could miss a suspension.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct Facts<'a> {
    /// The `kid` header, which identifies the signing key.
    pub key_id: KeyId,
    /// The `jti` claim.
    pub token_id: TokenId,
    /// The `rev` claim: the revision at which the token was minted.
    pub revision: Revision,
    /// The `sub` claim.
    pub subject: &'a SpiffeId,
    /// The `act` claim: the agents acting for the subject, outermost first. At most 8.
    pub actors: &'a [SpiffeId],
    /// The `own` claim: the 1 to 8 owners of the subject and the actors.
    pub owners: &'a [OwnerName],
    /// The `set` claim: the grant sets that the token was minted under. At most 8.
    pub grant_sets: &'a [GrantSetName],
    /// The `anc` claim: the ids of the tokens that this one was exchanged from. At most 8.
    pub ancestors: &'a [TokenId],
    /// `iat`, in seconds since the Unix epoch.
    pub issued_at: u64,
    /// `exp`, in seconds since the Unix epoch.
    pub expires_at: u64,
}

impl<'a> Facts<'a> {
    /// The facts that a token's claims state; `key_id` is its header's `kid`.
    #[must_use]
    #[inline]
    pub fn of(key_id: KeyId, claims: &'a Claims) -> Self {
        Self {
            key_id,
            token_id: claims.jti,
            revision: claims.rev,
            subject: &claims.sub,
            actors: &claims.act,
            owners: &claims.own,
            grant_sets: &claims.set,
            ancestors: &claims.anc,
            issued_at: claims.iat,
            expires_at: claims.exp,
        }
    }

    /// The facts of a certificate. It has no `kid`, so only its id identifies the signing key.
    #[must_use]
    pub fn of_certificate(claims: &'a Claims) -> Self {
        Self::of(KeyId::from_bytes([0; 32]), claims)
    }

    /// `sub`, then the actors of `act`.
    pub(crate) fn agents(&self) -> impl Iterator<Item = &'a SpiffeId> {
        std::iter::once(self.subject).chain(self.actors)
    }

    #[inline]
    pub(crate) fn within_limits(&self) -> Result<(), Malformed> {
        let at_most = |claim, count, most| {
            if count > most {
                let defect = Defect::TooMany(most);
                return Err(Malformed::Claim { claim, defect });
            }
            Ok(())
        };
        at_most("act", self.actors.len(), MAX_ACTORS)?;
        at_most("own", self.owners.len(), MAX_OWNERS)?;
        at_most("set", self.grant_sets.len(), MAX_GRANT_SETS)?;
        at_most("anc", self.ancestors.len(), MAX_ANCESTORS)?;
        if self.owners.is_empty() {
            let (claim, defect) = ("own", Defect::Missing);
            return Err(Malformed::Claim { claim, defect });
        }
        if self.expires_at <= self.issued_at {
            return Err(Malformed::Lifetime);
        }
        Ok(())
    }
}
