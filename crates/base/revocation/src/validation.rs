//! The validation rules, applied to one read of a view.

use chancery_credential::{
    Ed25519PublicKey, KeyId, NodeNumber, Revision, Subject, TokenId, TokenKey,
};

use crate::checks::Limits;
use crate::clock::{Clock, Now};
use crate::facts::{Facts, NameForm};
use crate::reason::Reason;
use crate::serving::Serving;
use crate::signing_keys::{Found, KnownSigningKey, SigningKeyReader, SigningKeyState};
use crate::verdict::{Behind, Standing, Verdict};
use crate::view::View;

/// The longest lifetime of a credential, in seconds: less than an hour, whatever the configuration.
const LONGEST_LIFETIME: u64 = 3599;

/// One ordered read of a view for validating tokens: first the read lease and the revision, then
/// the count of assigned signing key numbers, then whatever the rules need.
pub(crate) struct Validation<'v> {
    view: &'v View,
    serving: Serving,
    signing_keys: SigningKeyReader<'v>,
}

/// What validation needs to know about a token's signing key, and whether the token's `jti` is
/// revoked. Both are read in one lookup.
#[derive(Copy, Clone)]
pub(crate) struct Signer {
    opened_at: Revision,
    state: SigningKeyState,
    revoked_id: bool,
}

impl Signer {
    #[inline]
    fn of(signing_key: &KnownSigningKey, key_id: &KeyId, revoked_id: bool) -> Result<Self, Reason> {
        if !signing_key.keys.contains(key_id) {
            let token_id = signing_key.number;
            return Err(Reason::WrongTokenId { token_id });
        }
        Self::of_signing_key(signing_key, revoked_id)
    }

    fn of_signing_key(signing_key: &KnownSigningKey, revoked_id: bool) -> Result<Self, Reason> {
        if !signing_key.verifies() {
            return Err(Reason::IssuerRevoked(signing_key.number));
        }
        Ok(Self {
            opened_at: signing_key.opened_at,
            state: signing_key.state,
            revoked_id,
        })
    }
}

/// Any verdict but `Valid`.
pub(crate) enum Denial {
    Refused(Reason),
    Behind(Behind),
    Stale,
}

impl<'v> Validation<'v> {
    #[inline]
    pub(crate) fn begin(view: &'v View) -> Self {
        Self {
            view,
            serving: view.begin(),
            signing_keys: view.signing_keys.reader(),
        }
    }

    /// Looks up the token's signing key, which must be active or retired. `None` if the view does
    /// not know it.
    pub(crate) fn find_signer(
        &self,
        key_id: &KeyId,
        token_id: &TokenId,
    ) -> Result<Option<Signer>, Reason> {
        let found = self.find_signer_with(key_id, token_id, |_| ())?;
        Ok(found.map(|(signer, ())| signer))
    }

    /// [`find_signer`](Self::find_signer) for many tokens. Successive tokens of one signing key
    /// share one look-up of it, so that only the look-ups of their ids wait for memory.
    pub(crate) fn find_signers<F: NameForm>(
        &self,
        facts: &[Facts<'_, F>],
    ) -> Vec<Result<Option<Signer>, Reason>> {
        let mut signers = Vec::with_capacity(facts.len());
        let issuer_of = |facts: &Facts<'_, F>| facts.token_id.issuer();
        for same_issuer in facts.chunk_by(|one, next| issuer_of(one) == issuer_of(next)) {
            let Some(number) = same_issuer.first().map(issuer_of) else {
                continue;
            };
            let found = self
                .signing_keys
                .find_with_ids(number, |signing_key, revoked| {
                    revoked.prefetch(same_issuer.iter().map(|facts| &facts.token_id));
                    signers.extend(same_issuer.iter().map(|facts| {
                        let revoked_id = revoked.contains(&facts.token_id);
                        Signer::of(signing_key, &facts.key_id, revoked_id).map(Some)
                    }));
                });
            if !matches!(found, Found::Known(())) {
                let alone = |facts: &Facts<'_, F>| self.find_signer(&facts.key_id, &facts.token_id);
                signers.extend(same_issuer.iter().map(alone));
            }
        }
        signers
    }

    /// [`find_signer`](Self::find_signer), with the public key that has this id.
    pub(crate) fn find_signer_and_key(
        &self,
        key_id: &KeyId,
        token_id: &TokenId,
    ) -> Result<Option<(Signer, TokenKey)>, Reason> {
        let found = self.find_signer_with(key_id, token_id, |signing_key| {
            signing_key.keys.find(key_id)
        })?;
        Ok(found.and_then(|(signer, key)| Some((signer, key?))))
    }

    /// Looks up the signing key that a certificate's id names; `None` if the view does not know it.
    /// Fails if the key is revoked or expired, or if `node` is given and does not own it.
    pub(crate) fn find_certifier(
        &self,
        id: &TokenId,
        node: Option<NodeNumber>,
    ) -> Result<Option<(Signer, Ed25519PublicKey)>, Reason> {
        let number = id.issuer();
        let read_signer = |signing_key: &KnownSigningKey, revoked_id| {
            if node.is_some_and(|node| signing_key.node != node) {
                return Err(Reason::WrongTokenId { token_id: number });
            }
            let signer = Signer::of_signing_key(signing_key, revoked_id)?;
            Ok(Some((signer, signing_key.keys.ed25519)))
        };
        match self.signing_keys.find(id, read_signer) {
            Found::Known(signer) => signer,
            Found::Expired => Err(Reason::IssuerExpired(number)),
            Found::Unknown => Ok(None),
        }
    }

    /// Looks the signing key up by the number in `jti`, not by `kid`: when there is no such signing
    /// key, the number tells whether it has expired.
    fn find_signer_with<T>(
        &self,
        key_id: &KeyId,
        token_id: &TokenId,
        more: impl FnOnce(&KnownSigningKey) -> T,
    ) -> Result<Option<(Signer, T)>, Reason> {
        let number = token_id.issuer();
        let read_signer = |signing_key: &KnownSigningKey, revoked_id| {
            let signer = Signer::of(signing_key, key_id, revoked_id)?;
            Ok(Some((signer, more(signing_key))))
        };
        match self.signing_keys.find(token_id, read_signer) {
            Found::Known(signer) => signer,
            Found::Expired => Err(Reason::IssuerExpired(number)),
            Found::Unknown => match self.view.signing_keys.number_of(key_id) {
                Some(other) if other != number => Err(Reason::WrongTokenId { token_id: number }),
                // If the key has the same number, it was registered after the first lookup.
                Some(_) | None => Ok(None),
            },
        }
    }

    /// The rest of the validation, once the signature has verified with the signer's key. Without a
    /// signer, because the view does not know it, a token is either refused or [`Behind`].
    pub(crate) fn conclude(
        &self,
        facts: &Facts<'_, impl NameForm>,
        signer: Option<&Signer>,
        limits: Limits,
        clock: &impl Clock,
    ) -> Result<Standing, Denial> {
        self.rule_out(facts, signer, limits)?;
        self.decide(facts, signer.is_some(), limits, clock.now())
    }

    /// Checks the rules that need no clock: revocations, claim limits and the signing key's
    /// revision range. Watermarks are read before the garbage-collection horizon, so that the
    /// horizon refuses any token whose watermark is dropped in between.
    pub(crate) fn rule_out(
        &self,
        facts: &Facts<'_, impl NameForm>,
        signer: Option<&Signer>,
        limits: Limits,
    ) -> Result<(), Reason> {
        if let Some(signer) = signer {
            check_signing_key_range(facts, signer)?;
            if signer.revoked_id {
                return Err(Reason::TokenRevoked);
            }
        }
        facts.within_limits()?;
        check_lifetime(facts, limits)?;
        is_above_watermarks(facts, self.view)?;
        self.check_ancestors(facts)?;
        check_gc_horizon(facts, self.view)
    }

    /// Finishes validation after [`rule_out`](Self::rule_out) found no reason to refuse. `now` must
    /// be read after that call.
    pub(crate) fn decide(
        &self,
        facts: &Facts<'_, impl NameForm>,
        is_signer_known: bool,
        limits: Limits,
        now: Now,
    ) -> Result<Standing, Denial> {
        check_validity_period(facts, limits, self.serving.time_at(now))?;
        if !is_signer_known {
            return Err(Denial::Behind(Behind::Issuer(facts.key_id)));
        }
        if facts.revision > self.serving.revision() {
            return Err(Denial::Behind(Behind::Revision(facts.revision)));
        }
        let current = self.serving.at(now).map_err(|_| Denial::Stale)?;
        Ok(Standing {
            revision: current.revision,
            age: current.age,
        })
    }

    /// Checks that no ancestor token is revoked, and that each one's signing key is active or
    /// retired. [`Signer`] covers the token itself.
    fn check_ancestors(&self, facts: &Facts<'_, impl NameForm>) -> Result<(), Reason> {
        let revision = facts.revision;
        for ancestor in facts.ancestors {
            let number = ancestor.issuer();
            let not_open = || Reason::AncestorIssuerNotOpen {
                issuer: number,
                revision,
            };
            let validate = |signing_key: &KnownSigningKey, revoked_id: bool| {
                if !signing_key.verifies() {
                    Err(Reason::AncestorIssuerRevoked(number))
                } else if revoked_id {
                    Err(Reason::AncestorRevoked(*ancestor))
                } else if signing_key.opened_at > revision {
                    Err(not_open())
                } else {
                    Ok(())
                }
            };
            match self.signing_keys.find(ancestor, validate) {
                Found::Known(validated) => validated?,
                Found::Expired => return Err(Reason::AncestorIssuerExpired(number)),
                Found::Unknown if revision <= self.serving.revision() => return Err(not_open()),
                // The view is behind the token's `rev`: `decide` says so.
                Found::Unknown => {}
            }
        }
        Ok(())
    }
}

impl From<Reason> for Denial {
    fn from(reason: Reason) -> Self {
        Self::Refused(reason)
    }
}

impl<T> From<Result<(T, Standing), Denial>> for Verdict<T> {
    fn from(validated: Result<(T, Standing), Denial>) -> Self {
        match validated {
            Ok((value, standing)) => Self::Valid(value, standing),
            Err(Denial::Refused(reason)) => Self::Refused(reason),
            Err(Denial::Behind(behind)) => Self::Behind(behind),
            Err(Denial::Stale) => Self::Stale,
        }
    }
}

/// Checks that `rev` lies between the signing key's registration and its retirement, inclusive.
fn check_signing_key_range(
    facts: &Facts<'_, impl NameForm>,
    signer: &Signer,
) -> Result<(), Reason> {
    let (revision, opened_at) = (facts.revision, signer.opened_at);
    if revision < opened_at {
        return Err(Reason::BeforeIssuer {
            revision,
            opened_at,
        });
    }
    match signer.state {
        SigningKeyState::Retired(retired_at) if revision > retired_at => {
            Err(Reason::AfterRetirement {
                revision,
                retired_at,
            })
        }
        _ => Ok(()),
    }
}

/// Checks that the token's lifetime, `exp - iat`, does not exceed the cap.
fn check_lifetime(facts: &Facts<'_, impl NameForm>, limits: Limits) -> Result<(), Reason> {
    let seconds = facts.expires_at.saturating_sub(facts.issued_at);
    let cap = limits.ttl_cap.min(LONGEST_LIFETIME);
    if seconds > cap {
        return Err(Reason::Lifetime { seconds, cap });
    }
    Ok(())
}

/// Checks that `rev` is not below the watermark of the token's subject, actors, owners or grant
/// sets, or the cluster-wide watermark.
fn is_above_watermarks<F: NameForm>(facts: &Facts<'_, F>, view: &View) -> Result<(), Reason> {
    let marks = &view.watermarks;
    if marks.highest() <= facts.revision {
        return Ok(());
    }
    let above = |watermark: Revision, subject: &dyn Fn() -> Subject| {
        if watermark <= facts.revision {
            return Ok(());
        }
        let subject = subject();
        Err(Reason::Watermark { subject, watermark })
    };
    for id in facts.agents() {
        above(marks.agent::<F>(id), &|| {
            Subject::Agent(F::parsed(id).into_owned())
        })?;
    }
    for name in facts.owners {
        above(marks.owner::<F>(name), &|| {
            Subject::Owner(F::parsed(name).into_owned())
        })?;
    }
    for name in facts.grant_sets {
        above(marks.grant_set::<F>(name), &|| {
            Subject::GrantSet(F::parsed(name).into_owned())
        })?;
    }
    above(marks.everything(), &|| Subject::Everything)
}

fn check_gc_horizon(facts: &Facts<'_, impl NameForm>, view: &View) -> Result<(), Reason> {
    let (revision, gc_horizon) = (facts.revision, view.gc_horizon());
    if revision < gc_horizon {
        return Err(Reason::BelowFloor {
            revision,
            floor: gc_horizon,
        });
    }
    Ok(())
}

/// Checks that the token is valid at time `t`: `iat - leeway ≤ t < exp`.
fn check_validity_period(
    facts: &Facts<'_, impl NameForm>,
    limits: Limits,
    t: u64,
) -> Result<(), Reason> {
    let (issued_at, expires_at) = (facts.issued_at, facts.expires_at);
    if t >= expires_at {
        return Err(Reason::Expired { expires_at });
    }
    match issued_at.saturating_sub(t) {
        seconds if seconds > limits.leeway => Err(Reason::NotYetValid { issued_at, seconds }),
        _ => Ok(()),
    }
}
