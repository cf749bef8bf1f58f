//! The claims of a token that decide whether it is still valid.

use std::{borrow::Cow, fmt::Debug, marker::PhantomData};

use chancery_credential::{
    Claims, Defect, GrantSetName, KeyId, MAX_ACTORS, MAX_ANCESTORS, MAX_GRANT_SETS, MAX_OWNERS,
    Malformed, Name, NameRef, OwnerName, Revision, SpiffeId, TokenId,
};

/// How [`Facts`] hold their names.
pub trait NameForm: Copy + Debug + Eq {
    /// A valid `N` in this form.
    type Of<N: Name>: AsRef<str> + Clone + Debug + Eq;

    /// The name as an `N`, which only a name with a watermark needs.
    fn parsed<N: Name>(name: &Self::Of<N>) -> Cow<'_, N>;
}

/// Names that own their text, as in [`Claims`].
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct Parsed;

impl NameForm for Parsed {
    type Of<N: Name> = N;

    fn parsed<N: Name>(name: &N) -> Cow<'_, N> {
        Cow::Borrowed(name)
    }
}

/// Names that are part of a received message.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct InPlace<'t>(PhantomData<&'t str>);

impl<'t> NameForm for InPlace<'t> {
    type Of<N: Name> = NameRef<'t, N>;

    fn parsed<N: Name>(name: &Self::Of<N>) -> Cow<'_, N> {
        Cow::Owned(N::copy_of(name))
    }
}

/// All the claims of a token that revocation depends on. Omitting one could miss a suspension.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct Facts<'a, F: NameForm = Parsed> {
    /// The `kid` header, which identifies the signing key.
    pub key_id: KeyId,
    /// The `jti` claim.
    pub token_id: TokenId,
    /// The `rev` claim: the revision at which the token was minted.
    pub revision: Revision,
    /// The `sub` claim.
    pub subject: &'a F::Of<SpiffeId>,
    /// The `act` claim: the agents acting for the subject, outermost first. At most 8.
    pub actors: &'a [F::Of<SpiffeId>],
    /// The `own` claim: the 1 to 8 owners of the subject and the actors.
    pub owners: &'a [F::Of<OwnerName>],
    /// The `set` claim: the grant sets that the token was minted under. At most 8.
    pub grant_sets: &'a [F::Of<GrantSetName>],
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
}

impl<'a, F: NameForm> Facts<'a, F> {
    /// `sub`, then the actors of `act`.
    pub(crate) fn agents(&self) -> impl Iterator<Item = &'a F::Of<SpiffeId>> {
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
