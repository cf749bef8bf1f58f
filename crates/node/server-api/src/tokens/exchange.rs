//! Token exchange: an agent presents the token of a person or another agent (the subject token),
//! and gets its own token to act on their behalf.

use chancery_authority::{IdentityProviderRecord, People, ProviderClaim, State};
use chancery_credential::{Audience, ExtraClaims, GrantSetName, Scopes, SpiffeId, UnverifiedToken};
use chancery_oauth::providers;
use chancery_server_federation::identity_providers::{MAY_ACT, ProviderToken, Purpose};
use chancery_server_listener::caller::{Caller, Refusal, refuse};
use chancery_server_minting::tokens::{Delegator, SignedIn, TokenRequest};
use chancery_server_replica::{command::rejected, parse};
use chancery_wire::{cause, reasons::ReasonCode, v1};
use tonic::{Code, Status};

use super::{
    Tokens, dpop,
    id_jag::{IdJag, id_jag_for},
    request::{audience_in, parse_request},
    requester,
};
use crate::{federation::provider_tokens::no_rule, revocation::checker::CheckOutcome};

/// Defaults from the subject token, for parameters that an exchange request omits.
#[derive(Debug, Default)]
pub(crate) struct SubjectDefaults {
    pub(crate) audience: Option<Audience>,
    pub(crate) scopes: Option<Scopes>,
    /// Whether the subject token is key-bound. If so, the new token is bound too.
    pub(crate) is_bound: bool,
    /// The subject token's extra claims. They include its onward entries: the other audiences for
    /// which it may be exchanged, with their scopes.
    pub(crate) extra: ExtraClaims,
}

impl SubjectDefaults {
    fn of(token: &UnverifiedToken<'_>) -> Self {
        let claims = token.claims();
        Self {
            extra: token.extra_claims().clone(),
            audience: Some(claims.aud.clone()),
            scopes: Some(claims.scope.clone()),
            is_bound: !claims.is_bearer(),
        }
    }

    /// The defaults for an exchange for `audience`. If the subject token is for another audience
    /// and has an onward entry for this one, the defaults come from that entry.
    pub(crate) fn at(self, audience: &Audience) -> Self {
        match self.extra.onward_to(audience) {
            Some(entry) if self.audience.as_ref() != Some(audience) => Self {
                audience: Some(entry.aud),
                scopes: Some(entry.scope),
                is_bound: !entry.bearer,
                ..self
            },
            _ => self,
        }
    }
}

impl Tokens {
    pub(super) async fn exchange_one(
        &self,
        caller: &Caller,
        message: v1::ExchangeRequest,
    ) -> Result<v1::MintResponse, Status> {
        let mut request = parse::required("request", message.request)?;
        requester(caller, &request.agent)?;
        self.0
            .replica
            .wait_for_min_revision(&request.min_revision)
            .await?;
        let requested = |defaults: SubjectDefaults| {
            if let (Some(audience), "") = (defaults.audience, audience_in(&request)) {
                request.audience = audience.to_string();
            }
            parse_request(&self.0.replica, &request)
        };
        let proof = Some(&*message.subject_proof).filter(|proof| !proof.is_empty());
        self.exchange_for(caller, message.subject_token.trim(), proof, requested)
            .await
    }

    /// Exchanges a subject token for the token that `make_request` describes. For a token of this
    /// cluster, the defaults passed to `make_request` are not validated yet.
    pub(crate) async fn exchange_for(
        &self,
        caller: &Caller,
        token: &str,
        proof: Option<&str>,
        make_request: impl FnOnce(SubjectDefaults) -> Result<TokenRequest, Status>,
    ) -> Result<v1::MintResponse, Status> {
        let requester = requester(caller, "")?;
        let Ok(unverified) = UnverifiedToken::parse(token) else {
            let shown = self.0.provider_tokens.shown(token, Purpose::Delegation);
            let (identity_provider, shown) = shown.await?;
            let id_jag = id_jag_for(&self.0.replica, requester.agent, token)?;
            let (id, grant_set) = person(&identity_provider, &shown, requester.agent)?;
            let tenant = self.0.replica.consensus.read_state(|state| {
                state.check_account_claim(&identity_provider.spec.issuer, &shown.claims)?;
                state.tenant_in(&identity_provider.spec, &shown.claims)
            });
            let tenant = tenant.map_err(|rejection| rejected(&rejection))?;
            let id = self
                .0
                .provider_tokens
                .exchanged_name(&identity_provider, &shown, id)?;
            // A token without `iat` may be from any time.
            let backdating_s = providers::backdating_s(&identity_provider.spec.issuer);
            let issued_at = shown
                .issued_at
                .map_or(0, |it| it.saturating_add(backdating_s));
            let is_recent = |state: &State| state.check_issued_after_resumption(&id, issued_at);
            (self.0.replica.consensus.read_state(is_recent)).map_err(|it| rejected(&it))?;
            let defaults = id_jag.as_ref().map(IdJag::defaults);
            let requested = make_request(defaults.unwrap_or_default())?;
            id_jag.iter().try_for_each(|it| it.check(&requested))?;
            let is_quarantined = |audience: &Audience| {
                let check = |state: &State| {
                    state.is_person_blocked(&id, &identity_provider, &shown.claims, audience)
                };
                // An ID-JAG (identity assertion grant) is issued for one service, so do not let the
                // new token be delegated to any other audience.
                id_jag.is_some() && *audience != requested.audience
                    || self.0.replica.consensus.read_state(check)
            };
            let person = SignedIn {
                id: id.clone(),
                grant_set,
                tenant,
                expires_at: shown.expires_at,
                is_quarantined: &is_quarantined,
            };
            let delegator = Some(Delegator::Person(&person));
            return (self.mint_with_permit(caller, requester, &requested, delegator)).await;
        };
        let key_id = unverified.key_id();
        let requested = make_request(SubjectDefaults::of(&unverified))?;
        let proved = proof
            .map(|proof| {
                dpop::verify_for_cluster(&self.0.replica, "subject_proof", proof, Some(token))
            })
            .transpose()?;
        drop(
            self.0
                .scheduler
                .take_one(&caller.identity, &self.0.shedding)
                .await,
        );
        let signed = match self.0.checker.validate_token(token, None, None).await? {
            CheckOutcome::Valid(signed, _) => signed,
            CheckOutcome::Refused(reason, why) => {
                return Err(Refusal::new(
                    Code::PermissionDenied,
                    ReasonCode::SUBJECT_TOKEN_NOT_IN_FORCE,
                    cause::message("the subject token is not valid", reason, why),
                    "get a new subject token from the delegating agent",
                )
                .caused_by(Some(reason))
                .into());
            }
        };
        let claims = signed.claims();
        let key = claims.restrictions().key;
        let is_proved = claims.cnf.is_some() && claims.cnf == requester.certificate
            || key.is_some() && key == proved;
        let delegator = Delegator::Agent {
            key_id,
            claims,
            extra: claims.extra_claims(),
            is_proved,
        };
        self.mint_with_permit(caller, requester, &requested, Some(delegator))
            .await
    }
}

/// The person that an identity provider's token names, and the person's grant set. Fails unless
/// `agent` may act for the person.
fn person(
    identity_provider: &IdentityProviderRecord,
    shown: &ProviderToken,
    agent: &SpiffeId,
) -> Result<(SpiffeId, GrantSetName), Status> {
    let rule = identity_provider.spec.people_rule_for(&shown.claims);
    let (rule, People { grant_set, agents }) =
        rule.ok_or_else(|| no_rule(identity_provider, &shown.claims))?;
    let names = |claim: &ProviderClaim| claim.name == MAY_ACT && claim.value == agent.as_str();
    if !agents.contains(agent) && !shown.claims.iter().any(names) {
        return Err(refuse(
            Code::PermissionDenied,
            ReasonCode::MAY_NOT_ACT,
            format!(
                "agent `{agent}` may not act for people who sign in at identity provider {}",
                identity_provider.spec.name
            ),
            "ask a registrar to add the agent to the identity provider's rule, or have the \
             identity provider name the agent in the token's `may_act` claim",
        ));
    }
    let id = rule.agent_of(&shown.claims);
    let id = id.map_err(|rejection| rejected(&rejection))?;
    Ok((id, grant_set.clone()))
}
