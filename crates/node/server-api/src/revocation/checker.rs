//! Checks tokens for verifiers: converts a verdict to its API form, and waits for one renewal of
//! the read lease when the verdict is `Behind`.

use std::sync::Arc;

use chancery_credential::{Audience, Claims, ExtraClaims, Restrictions, SpiffeId, Verified};
use chancery_machine::SystemClock;
use chancery_revocation::{
    Behind, ExpectationsRef, Facts, Limits, Possession, Presented, Reason, SignedToken,
    SignedTokens, Standing, Verdict, View, validate_facts,
};
use chancery_server_listener::{
    caller::{Caller, Identity, refuse},
    scheduler::FairScheduler,
};
use chancery_server_replica::{Replica, consistency::stale, parse};
use chancery_wire::{reasons::ReasonCode, v1};
use tonic::{Code, Status};

use super::check_metrics::count_checks;
use crate::tokens::restrictions::{tool_calls_message, transaction_message};

/// The result of checking a credential: valid, or refused with a reason.
pub(crate) enum CheckOutcome<T> {
    /// Valid, according to a state with this revision and age.
    Valid(T, Standing),
    /// Not valid: the reason's code and message.
    Refused(ReasonCode, String),
}

/// The result after at most one read lease renewal.
enum Settled<T> {
    Valid(T, Standing),
    Refused(Reason),
    /// The credential names a revision or signing key that is unknown even after a lease renewal.
    Beyond(Behind),
}

impl<T> Settled<T> {
    /// Converts to the final result. A credential with an uncommitted revision or key is refused,
    /// and `beyond` is called.
    fn into_result(self, beyond: impl FnOnce(Behind)) -> Result<(T, Standing), Reason> {
        match self {
            Self::Valid(value, standing) => Ok((value, standing)),
            Self::Refused(reason) => Err(reason),
            Self::Beyond(behind) => {
                beyond(behind);
                Err(behind.refused())
            }
        }
    }

    fn into_outcome(self, beyond: impl FnOnce(Behind)) -> CheckOutcome<T> {
        outcome(self.into_result(beyond))
    }
}

pub(super) fn outcome<T>(result: Result<(T, Standing), Reason>) -> CheckOutcome<T> {
    result.map_or_else(|it| refused(&it), |it| CheckOutcome::Valid(it.0, it.1))
}

/// Validates tokens against this node's state on behalf of callers.
pub(crate) struct Checker {
    pub replica: Replica,
    /// A cache, so that checking a token again does not verify its signature again.
    pub(crate) signed_tokens: SignedTokens,
    pub scheduler: FairScheduler,
}

impl Checker {
    /// Validates a token with its proof of possession. Without a proof, this is a third-party check
    /// that ignores the binding.
    pub(crate) async fn validate_token(
        &self,
        token: &str,
        audience: Option<Audience>,
        proof: Option<Possession<'_>>,
    ) -> Result<CheckOutcome<Arc<SignedToken>>, Status> {
        self.validate(token, audience, proof).await.map(outcome)
    }

    /// Like [`Self::validate_token`], but reports a refusal as a `Reason` value that the caller can
    /// match on.
    pub(crate) async fn validate(
        &self,
        token: &str,
        audience: Option<Audience>,
        proof: Option<Possession<'_>>,
    ) -> Result<Result<(Arc<SignedToken>, Standing), Reason>, Status> {
        let judgement =
            self.validate_with_catch_up(|| self.verdict_on(token, audience.as_ref(), proof));
        let result = judgement.await?.into_result(alarm);
        count_checks(result.is_ok().into(), result.is_err().into());
        Ok(result)
    }

    /// The verdict of this node's present state.
    pub(super) fn verdict_on(
        &self,
        token: &str,
        audience: Option<&Audience>,
        proof: Option<Possession<'_>>,
    ) -> Verdict<Arc<SignedToken>> {
        let verdict = self.expecting(audience, |expected, view| {
            (self.signed_tokens).validate(token, expected, proof, view, &SystemClock)
        });
        verdict.unwrap_or(Verdict::Stale)
    }

    /// The token, if it is for `audience` and its signature verifies. It may be expired or revoked.
    pub(crate) fn signed_for(&self, token: &str, audience: &Audience) -> Option<Arc<SignedToken>> {
        let signed = self.expecting(Some(audience), |expected, view| {
            (self.signed_tokens).signed(token, expected, view, &SystemClock)
        })?;
        signed.filter(|it| it.claims().aud == *audience)
    }

    /// Validates an already parsed token for a third party, without proof of possession.
    pub(crate) async fn check_token(
        &self,
        token: &str,
        presented: Presented<'_>,
    ) -> Result<Result<(Arc<SignedToken>, Standing), Reason>, Status> {
        let result = self.authenticate(token, presented).await?;
        count_checks(result.is_ok().into(), result.is_err().into());
        Ok(result)
    }

    /// Validates the bearer token with which a caller authenticates itself. Unlike `check_token`,
    /// this is not counted in the metrics for token checks.
    pub(crate) async fn authenticate(
        &self,
        token: &str,
        presented: Presented<'_>,
    ) -> Result<Result<(Arc<SignedToken>, Standing), Reason>, Status> {
        let mut presented = Some(presented);
        let judgement = self.validate_with_catch_up(|| match presented.take() {
            Some(presented) => {
                let verdict = self.expecting(None, |expected, view| {
                    (self.signed_tokens).check(presented, expected, view, &SystemClock)
                });
                verdict.unwrap_or(Verdict::Stale)
            }
            None => self.verdict_on(token, None, None),
        });
        judgement.await.map(|settled| settled.into_result(alarm))
    }

    /// Looks up a token that was just validated and refused. Returns it if its signature was valid,
    /// and `None` otherwise.
    pub(crate) fn signed(&self, token: &str) -> Option<Arc<SignedToken>> {
        // Validation caches every token whose signature is valid, so a cache lookup is enough.
        match self.signed_tokens.read(token) {
            Ok(Presented::Signed(signed)) => Some(signed),
            _ => None,
        }
    }

    /// Validates unsigned token facts. An uncommitted revision raises no alarm here, because no key
    /// has signed it.
    pub(super) async fn validate_facts(
        &self,
        facts: &Facts<'_>,
    ) -> Result<CheckOutcome<()>, Status> {
        let limits = self.limits()?;
        let view = self.replica.consensus.view();
        let judgement =
            self.validate_with_catch_up(|| validate_facts(facts, limits, view, &SystemClock));
        judgement
            .await
            .map(|settled| counted(settled.into_outcome(|_| ())))
    }

    /// Validates a credential. One that this state does not cover yet waits for one read lease
    /// renewal that began after the call arrived.
    async fn validate_with_catch_up<T>(
        &self,
        mut validate: impl FnMut() -> Verdict<T>,
    ) -> Result<Settled<T>, Status> {
        let verdict = match validate() {
            Verdict::Behind(behind) => {
                self.catch_up(behind).await?;
                validate()
            }
            verdict => verdict,
        };
        match verdict {
            Verdict::Valid(value, standing) => Ok(Settled::Valid(value, standing)),
            Verdict::Refused(reason) => Ok(Settled::Refused(reason)),
            Verdict::Behind(behind) => Ok(Settled::Beyond(behind)),
            _ => Err(stale()),
        }
    }

    async fn catch_up(&self, behind: Behind) -> Result<(), Status> {
        match behind {
            Behind::Revision(revision) => self.replica.catch_up_to(revision).await,
            Behind::Issuer(_) => self.replica.next_read_lease().await,
        }
    }

    /// Calls `validate` with what the cluster's settings expect of a token. `None` without settings.
    fn expecting<T>(
        &self,
        audience: Option<&Audience>,
        validate: impl FnOnce(ExpectationsRef<'_>, &View) -> T,
    ) -> Option<T> {
        let consensus = &self.replica.consensus;
        consensus.directory().with_settings(|settings| {
            let expected = ExpectationsRef {
                issuer: &settings.issuer_url,
                audience,
                limits: Limits {
                    leeway: settings.leeway_s,
                    ttl_cap: settings.ttl_cap_s,
                },
            };
            validate(expected, consensus.view())
        })
    }

    pub(super) fn limits(&self) -> Result<Limits, Status> {
        let limits = self.expecting(None, |expected, _| expected.limits);
        limits.ok_or_else(stale)
    }

    /// Parses a token, or finds it in the cache of verified tokens. Fails if it is malformed.
    pub(super) fn read_token<'t>(&self, token: &'t str) -> Result<Presented<'t>, Status> {
        let presented = self.signed_tokens.read(token);
        presented.map_err(|error| parse::invalid("credential.token", error))
    }

    /// A service may validate tokens for its own audiences only, a gateway for those of
    /// connections, and an operator for any audience.
    pub(crate) async fn may_check(
        &self,
        caller: &Caller,
        audience: &Audience,
    ) -> Result<(), Status> {
        let serves_it = || self.serves_audience(caller, audience).then_some(());
        let found = self.replica.find(serves_it).await?;
        found.ok_or_else(|| self.other_audience(caller, audience))
    }

    /// Whether the caller may check tokens for `audience`, according to this node's current state.
    pub(super) fn serves_audience(&self, caller: &Caller, audience: &Audience) -> bool {
        if !matches!(caller.identity, Identity::Service { .. }) {
            return true;
        }
        let directory = self.replica.consensus.directory();
        let service = (caller.evidence.key()).and_then(|key| directory.principal(key));
        !audience.is_for_assertions()
            && !audience.is_for_checks()
            && service.is_some_and(|service| directory.serves(&service, audience))
    }

    /// The refusal for a service that does not serve `audience`.
    pub(crate) fn other_audience(&self, caller: &Caller, audience: &Audience) -> Status {
        let directory = self.replica.consensus.directory();
        let service = (caller.evidence.key()).and_then(|key| directory.principal(key));
        let served = service.iter().flat_map(|service| service.audiences());
        let hint = match directory.connection(audience) {
            Some(_) => ", which only gateways serve".to_owned(),
            None if audience.is_for_assertions() || audience.is_for_checks() => {
                ", which no service can serve".to_owned()
            }
            None => audience.near_miss_hint(served.cloned()),
        };
        refuse(
            Code::PermissionDenied,
            ReasonCode::OTHER_AUDIENCE,
            format!("the service is not registered for audience `{audience}`{hint}"),
            "verify only tokens for the audiences that the service is registered with",
        )
    }
}

fn counted<T>(judgement: CheckOutcome<T>) -> CheckOutcome<T> {
    let is_valid = matches!(judgement, CheckOutcome::Valid(..));
    count_checks(usize::from(is_valid), usize::from(!is_valid));
    judgement
}

fn refused<T>(reason: &Reason) -> CheckOutcome<T> {
    CheckOutcome::Refused(reason.reason_code(), reason.to_string())
}

/// Logs and counts a validly signed token whose revision was never committed, which suggests a
/// compromised signing key.
pub(super) fn alarm(behind: Behind) {
    if let Behind::Revision(revision) = behind {
        tracing::error!(
            %revision,
            "a token has a valid signature but names a revision that was never committed: a \
             signing key may be compromised"
        );
        metrics::counter!("chancery_tokens_beyond_total").increment(1);
    }
}

/// The extra claims as a JSON object, if there are any.
pub(crate) fn json_of(extra: &ExtraClaims) -> Option<String> {
    serde_json::to_string(extra.as_map()?).ok()
}

pub(crate) fn claims(claims: &Verified<Claims>, key_id: String) -> v1::TokenClaims {
    // Every field is named, so that a new one does not compile until the API has it.
    let Restrictions {
        key,
        may_act,
        depth,
        tool_calls,
        transaction,
        svid,
    } = claims.restrictions();
    v1::TokenClaims {
        issuer: claims.iss.clone(),
        subject: claims.sub.to_string(),
        audience: claims.aud.to_string(),
        client_id: claims.client_id.to_string(),
        issued_at: claims.iat,
        expires_at: claims.exp,
        token_id: claims.jti.to_string(),
        scopes: claims.scope.iter().map(ToString::to_string).collect(),
        revision: claims.rev.0,
        owners: claims.own.iter().map(ToString::to_string).collect(),
        grant_sets: claims.set.iter().map(ToString::to_string).collect(),
        ancestors: claims.anc.iter().map(ToString::to_string).collect(),
        actors: claims.act.iter().map(SpiffeId::to_string).collect(),
        certificate_thumbprint: claims.cnf.map(|cnf| cnf.to_string()).unwrap_or_default(),
        key_id,
        key_thumbprint: key.map(|key| key.to_string()).unwrap_or_default(),
        may_act: may_act
            .as_ref()
            .map(SpiffeId::to_string)
            .unwrap_or_default(),
        depth: depth.map(u32::from),
        tool_calls: tool_calls.iter().map(tool_calls_message).collect(),
        transaction: transaction.as_ref().map(transaction_message),
        svid: *svid,
        tenant: claims.extra_claims().tenant().map(str::to_owned),
        extra_claims: json_of(claims.extra_claims()),
    }
}
