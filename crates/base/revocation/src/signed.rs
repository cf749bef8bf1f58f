//! A token whose signature is verified once, and which is validated again each time it is
//! presented.

use chancery_credential::{Claims, KeyId, UnverifiedToken, Verified};

use crate::checks::{
    Expectations, ExpectationsRef, Limits, Possession, check_issuer_and_audience, check_possession,
};
use crate::clock::Clock;
use crate::facts::Facts;
use crate::reason::Reason;
use crate::validation::{Denial, Signer, Validation};
use crate::verdict::{Standing, Verdict};
use crate::view::View;

/// A token whose signature verified with the key of its `kid`. That stays true for ever, so the
/// signature is not checked again. Everything else can change and is validated each time, also
/// whether the signing key is still valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedToken {
    /// The key that the signature verified with.
    key_id: KeyId,
    claims: Verified<Claims>,
}

impl SignedToken {
    /// The token's claims.
    #[must_use]
    pub const fn claims(&self) -> &Verified<Claims> {
        &self.claims
    }

    /// Its `kid`.
    #[must_use]
    pub const fn key_id(&self) -> &KeyId {
        &self.key_id
    }

    /// [`validate`](crate::validate()) of the same token, without checking its signature again.
    pub fn validate<'a>(
        &self,
        expected: &Expectations,
        proof: impl Into<Possession<'a>>,
        view: &View,
        clock: &impl Clock,
    ) -> Verdict<()> {
        let validated = self.validate_again(expected.into(), Some(proof.into()), view, clock);
        validated.map(|standing| ((), standing)).into()
    }

    /// Validates the token without checking its signature again. `proof` is what its bearer proved,
    /// or `None` when a third party asks.
    pub(crate) fn validate_again(
        &self,
        expected: ExpectationsRef<'_>,
        proof: Option<Possession<'_>>,
        view: &View,
        clock: &impl Clock,
    ) -> Result<Standing, Denial> {
        let limits = expected.limits;
        check_issuer_and_audience(&self.claims, expected)?;
        if let Some(proof) = proof {
            check_possession(&self.claims, proof)?;
        }
        let facts = Facts::of(self.key_id, &self.claims);
        let validation = Validation::begin(view);
        // `find_signer` makes sure that the signing key is the one of `kid`, with which the
        // signature verified.
        let signer = validation.find_signer(&self.key_id, &self.claims.jti)?;
        validation.conclude(&facts, signer.as_ref(), limits, clock)
    }
}

/// A token whose signature verified, and whether it is valid; or why the signature was not even
/// checked, or did not verify.
pub(crate) type Signed<T> = Result<(T, Result<Standing, Denial>), Denial>;

/// [`crate::validate()`] of a token that is presented for the first time. If its signature
/// verified, the [`SignedToken`] for all later validations comes with the verdict, also when the
/// token was refused for another reason, or the view is behind it.
pub fn validate_signing<'a>(
    token: &str,
    expected: &Expectations,
    proof: impl Into<Possession<'a>>,
    view: &View,
    clock: &impl Clock,
) -> (Verdict<()>, Option<SignedToken>) {
    let parsed = UnverifiedToken::parse(token);
    let parsed = parsed.map_err(|malformed| Denial::from(Reason::from(malformed)));
    let proof = Some(proof.into());
    apart(parsed.and_then(|token| validate_first(token, expected.into(), proof, view, clock)))
}

/// Verifies a new token's signature and validates it. `proof` is what its bearer proved, or `None`
/// when a third party asks.
pub(crate) fn validate_first(
    token: UnverifiedToken<'_>,
    expected: ExpectationsRef<'_>,
    proof: Option<Possession<'_>>,
    view: &View,
    clock: &impl Clock,
) -> Signed<SignedToken> {
    let checked = CheckedToken::verify(token, expected, proof, view, clock)?;
    let validated = checked.conclude(expected.limits, clock);
    Ok((checked.signed, validated))
}

/// Splits a result into the verdict and, if its signature verified, the token.
pub(crate) fn apart<T>(signed: Signed<T>) -> (Verdict<()>, Option<T>) {
    let (validated, signed) = match signed {
        Ok((signed, validated)) => (validated, Some(signed)),
        Err(denial) => (Err(denial), None),
    };
    (validated.map(|standing| ((), standing)).into(), signed)
}

/// A token whose signature has verified, in the middle of a validation. [`Self::verify`] is the
/// only way from a token to its checked signature.
pub(crate) struct CheckedToken<'v> {
    validation: Validation<'v>,
    signer: Signer,
    signed: SignedToken,
}

impl<'v> CheckedToken<'v> {
    /// Checks the token's issuer, audience, proof of possession and signature. `proof` is `None`
    /// when a third party asks, which skips that check.
    pub(crate) fn verify(
        token: UnverifiedToken<'_>,
        expected: ExpectationsRef<'_>,
        proof: Option<Possession<'_>>,
        view: &'v View,
        clock: &impl Clock,
    ) -> Result<Self, Denial> {
        check_issuer_and_audience(token.claims(), expected)?;
        if let Some(proof) = proof {
            check_possession(token.claims(), proof)?;
        }
        let key_id = token.key_id();
        let validation = Validation::begin(view);
        let found = validation.find_signer_and_key(&key_id, &token.claims().jti)?;
        let Some((signer, key)) = found else {
            let facts = Facts::of(key_id, token.claims());
            let unknown = validation.conclude(&facts, None, expected.limits, clock);
            return Err(unknown.err().unwrap_or(Denial::Stale));
        };
        let claims = token.verify(key).map_err(|_| Reason::BadSignature)?;
        Ok(Self {
            validation,
            signer,
            signed: SignedToken { key_id, claims },
        })
    }

    /// Completes the validation by checking revocations, the token's times and the read lease.
    pub(crate) fn conclude(&self, limits: Limits, clock: &impl Clock) -> Result<Standing, Denial> {
        let facts = Facts::of(self.signed.key_id, &self.signed.claims);
        self.validation
            .conclude(&facts, Some(&self.signer), limits, clock)
    }

    pub(crate) fn into_claims(self) -> Verified<Claims> {
        self.signed.claims
    }
}
