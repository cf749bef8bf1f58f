//! Token validation. Every node, every verifier and the tests use this one implementation.

use chancery_credential::{
    Audience, CertificateStatement, CertificateThumbprint, Claims, KeyId, KeyThumbprint,
    NodeNumber, Transaction, UnverifiedToken, Verified,
};

use crate::clock::Clock;
use crate::facts::{Facts, NameForm};
use crate::reason::Reason;
use crate::signed::CheckedToken;
use crate::validation::{Denial, Validation};
use crate::verdict::{Standing, Verdict};
use crate::view::View;

/// The bounds on a token's times, which are replicated settings of the cluster.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// How many seconds the minting node's clock may be ahead of the validator's.
    pub leeway: u64,
    /// The longest lifetime, `exp - iat`, in seconds. Under an hour in any case.
    pub ttl_cap: u64,
}

/// The issuer URL, audience and time limits that a token must match.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expectations {
    /// The issuer URL that the token's `iss` must equal, byte for byte.
    pub issuer: String,
    /// `aud`; `None` accepts every audience, as when a token's revocation is requested.
    pub audience: Option<Audience>,
    /// The allowed clock skew and the maximum token lifetime.
    pub limits: Limits,
}

/// [`Expectations`] that are borrowed, for a caller that has their parts in different places.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct ExpectationsRef<'a> {
    /// [`Expectations::issuer`].
    pub issuer: &'a str,
    /// [`Expectations::audience`].
    pub audience: Option<&'a Audience>,
    /// [`Expectations::limits`].
    pub limits: Limits,
}

impl<'a> From<&'a Expectations> for ExpectationsRef<'a> {
    fn from(expected: &'a Expectations) -> Self {
        Self {
            issuer: &expected.issuer,
            audience: expected.audience.as_ref(),
            limits: expected.limits,
        }
    }
}

/// What the bearer of a token proved.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub struct Proof {
    /// SHA-256 of the certificate whose key it proved in the TLS handshake
    /// (RFC 8705 §3).
    pub certificate: Option<CertificateThumbprint>,
}

/// The context in which a token was presented: the proofs of possession, the request, and the kind
/// of token that is expected.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub struct Possession<'a> {
    /// The certificate whose key it proved in the TLS handshake (RFC 8705 §3).
    pub certificate: Option<CertificateThumbprint>,
    /// The thumbprint of the key that signed the request's proof of possession (RFC 9449).
    pub key: Option<KeyId>,
    /// The request that carried the token, for checking a transaction token. Its `single_use` field
    /// is ignored.
    pub transaction: Option<&'a Transaction>,
    /// Whether a JWT-SVID is expected, and not an access token.
    pub svid: bool,
    /// Whether the caller will redeem the token if it is single-use. Only a node can do that.
    pub redeems: bool,
}

impl From<&Proof> for Possession<'_> {
    fn from(proof: &Proof) -> Self {
        Self {
            certificate: proof.certificate,
            ..Self::default()
        }
    }
}

/// Validates a token that its bearer presented, with the proof that came with it.
///
/// ```text
///   form and limits; typ, iss, aud as expected; alg is the key's own
/// ∧ key = view.signing_key(kid), open or retired; key(jti) = key.number; signature verifies
/// ∧ key.opened_at ≤ rev ≤ key.retired_at;  exp - iat ≤ cap
/// ∧ iat - leeway ≤ t < exp, where t = max(now, view.time)
/// ∧ proof satisfies cnf, and the request is the token's, if it is for one
/// ∧ view.gc_horizon ≤ rev
/// ∧ ∀ s ∈ {sub, act*, own*, set*, everything}: view.watermark(s) ≤ rev
/// ∧ ∀ t ∈ {jti} ∪ anc: t ∉ view.revoked ∧ key(t) is open or retired
/// ∧ kid is known, else Behind(kid);  rev ≤ view.revision, else Behind(rev)
/// ∧ view is fresh, else Stale
/// ```
///
/// Every reason for `Refused` comes before `Behind`, and `Behind` before `Stale`: even an old view
/// may refuse. So an unknown `kid` does not end the validation; the reasons that need no signing
/// key are still checked. Watermarks and ids are read before the garbage-collection horizon, and
/// the clock is read last, which is why the checks are not made in the order above.
///
/// **Signing keys that the view does not have.** Signing key numbers are assigned in ascending
/// order, so a signing key that is missing and whose number is at most the highest that the view
/// has seen has *expired*: refused. One with a higher number is *unknown*:
///
/// - as the token's own signing key: `Behind`, until a newer read lease was awaited once;
/// - as the signing key of an ancestor: an ancestor is minted before the tokens that derive from
///   it, at a `rev` no higher, by a signing key that was registered at or before that. So if the
///   token's `rev` is at most the view's revision, the view has seen every signing key that a
///   genuine token can name, and an unknown one means a forgery: refused. If `rev` is higher, the
///   signing key may have been registered in between: `Behind`, by that `rev`. For the same reason
///   a token is refused when the signing key of an ancestor was registered after its `rev`, so that
///   no later view accepts what an earlier one refused.
pub fn validate<'a>(
    token: &str,
    expected: &Expectations,
    proof: impl Into<Possession<'a>>,
    view: &View,
    clock: &impl Clock,
) -> Verdict<Verified<Claims>> {
    validate_text(token, expected, Some(proof.into()), view, clock).into()
}

/// Validates a token for a third party, as in introspection: [`validate`] without the proof of
/// possession. Never use it to authenticate the token's bearer.
pub fn check(
    token: &str,
    expected: &Expectations,
    view: &View,
    clock: &impl Clock,
) -> Verdict<Verified<Claims>> {
    validate_text(token, expected, None, view, clock).into()
}

/// Validates a token's facts as [`validate`] does, without checking its format, signature or proof
/// of possession. The caller must ensure that the facts are authentic.
pub fn validate_facts(
    facts: &Facts<'_>,
    limits: Limits,
    view: &View,
    clock: &impl Clock,
) -> Verdict<()> {
    let validation = Validation::begin(view);
    let validated = validation
        .find_signer(&facts.key_id, &facts.token_id)
        .map_err(Denial::from)
        .and_then(|signer| validation.conclude(facts, signer.as_ref(), limits, clock));
    validated.map(|standing| ((), standing)).into()
}

/// Validates the certificate of an agent. `certified` is the key that it is for. `signed_by` is the
/// node whose issuing CA signed it, if its chain was verified: the nodes themselves need no chain.
///
/// The signing key that the certificate's id names has to belong to that node, and to have signed
/// the statement.
pub fn validate_certificate(
    statement: &CertificateStatement,
    certified: &KeyThumbprint,
    signed_by: Option<NodeNumber>,
    limits: Limits,
    view: &View,
    clock: &impl Clock,
) -> Verdict<()> {
    let facts = Facts::of_certificate(&statement.claims);
    let validation = Validation::begin(view);
    let validated = validation
        .find_certifier(&facts.token_id, signed_by)
        .and_then(|found| {
            let is_signed = |key| statement.is_signed_by(key, certified);
            match found {
                Some((_, key)) if !is_signed(&key) => Err(Reason::BadSignature),
                found => Ok(found.map(|(signer, _)| signer)),
            }
        })
        .map_err(Denial::from)
        .and_then(|signer| validation.conclude(&facts, signer.as_ref(), limits, clock));
    validated.map(|standing| ((), standing)).into()
}

/// Validates the facts of a certificate whose signature was verified before, or made here: as
/// [`validate_certificate`] does.
pub fn validate_certificate_facts(
    facts: &Facts<'_>,
    signed_by: Option<NodeNumber>,
    limits: Limits,
    view: &View,
    clock: &impl Clock,
) -> Verdict<()> {
    let validation = Validation::begin(view);
    let validated = validation
        .find_certifier(&facts.token_id, signed_by)
        .map_err(Denial::from)
        .and_then(|found| {
            let signer = found.as_ref().map(|(signer, _)| signer);
            validation.conclude(facts, signer, limits, clock)
        });
    validated.map(|standing| ((), standing)).into()
}

/// [`validate_facts`] for many tokens: by one reading of the view, as of one reading of the clock.
/// Returns one verdict for each, in their order.
///
/// Revoked-id lookups usually miss the CPU cache, so they are done first for all tokens, which lets
/// the misses overlap.
pub fn validate_facts_together<F: NameForm>(
    facts: &[Facts<'_, F>],
    limits: Limits,
    view: &View,
    clock: &impl Clock,
) -> Vec<Verdict<()>> {
    let validation = Validation::begin(view);
    let signers = validation.find_signers(facts);
    let ruled: Vec<Result<bool, Reason>> = facts
        .iter()
        .zip(signers)
        .map(|(facts, signer)| {
            let signer = signer?;
            validation.rule_out(facts, signer.as_ref(), limits)?;
            Ok(signer.is_some())
        })
        .collect();
    let now = clock.now();
    let decide = |(facts, ruled): (&Facts<'_, F>, Result<bool, Reason>)| {
        let standing = validation.decide(facts, ruled?, limits, now)?;
        Ok(((), standing))
    };
    facts
        .iter()
        .zip(ruled)
        .map(|it| decide(it).into())
        .collect()
}

fn validate_text(
    token: &str,
    expected: &Expectations,
    proof: Option<Possession<'_>>,
    view: &View,
    clock: &impl Clock,
) -> Result<(Verified<Claims>, Standing), Denial> {
    let token = UnverifiedToken::parse(token).map_err(Reason::from)?;
    let checked = CheckedToken::verify(token, expected.into(), proof, view, clock)?;
    let standing = checked.conclude(expected.limits, clock)?;
    Ok((checked.into_claims(), standing))
}

/// Checks that `iss` and `aud` have the expected values.
pub(crate) fn check_issuer_and_audience(
    claims: &Claims,
    expected: ExpectationsRef<'_>,
) -> Result<(), Reason> {
    if claims.iss != expected.issuer {
        return Err(Reason::WrongIssuer {
            iss: claims.iss.clone(),
            expected: expected.issuer.to_owned(),
        });
    }
    match expected.audience {
        Some(audience) if claims.aud != *audience => Err(Reason::WrongAudience {
            aud: claims.aud.clone(),
            expected: audience.clone(),
        }),
        _ => Ok(()),
    }
}

/// Checks that the bearer satisfies the token's bindings. An unbound token needs no proof of
/// possession.
pub(crate) fn check_possession(claims: &Claims, proof: Possession<'_>) -> Result<(), Reason> {
    match (&claims.cnf, &proof.certificate) {
        (None, _) => {}
        (Some(_), None) => return Err(Reason::ProofMissing),
        (Some(bound), Some(proved)) if bound == proved => {}
        (Some(_), Some(_)) => return Err(Reason::ProofMismatch),
    }
    let restrictions = claims.restrictions();
    if restrictions.svid != proof.svid {
        return Err(Reason::OtherKind);
    }
    match (&restrictions.key, &proof.key) {
        (None, _) => {}
        (Some(_), None) => return Err(Reason::KeyProofMissing),
        (Some(bound), Some(proved)) if bound == proved => {}
        (Some(_), Some(_)) => return Err(Reason::KeyProofMismatch),
    }
    match (&restrictions.transaction, proof.transaction) {
        (None, None) => Ok(()),
        (None, Some(_)) => Err(Reason::NotForOneRequest),
        (Some(_), None) => Err(Reason::ForOneRequest),
        (Some(own), Some(sent)) => match own.difference(sent) {
            Some(part) => Err(Reason::OtherRequest(part)),
            None if own.single_use && !proof.redeems => Err(Reason::ForOneUse),
            None => Ok(()),
        },
    }
}
