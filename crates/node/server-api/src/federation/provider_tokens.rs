//! Validates identity providers' tokens, and enrols instances with them. An invalid token is
//! refused before anything is proposed, so that an unauthenticated caller cannot fill the Raft log.

use std::sync::Arc;

use chancery_authority::{
    Actor, Answer, Command, Evidence, IdentityProviderRecord, Naming, Person, ProviderClaim,
    ProviderEnrolment, ProviderKeySource, Reason, Rejection, State,
};
use chancery_credential::{InstanceNumber, KeyThumbprint, SecretHash};
use chancery_server_federation::identity_providers::{
    ProviderKeys, ProviderToken, Purpose, TokenError, TokenReviewer, check, issuer_of,
};
use chancery_server_listener::caller::{Caller, Connection, Identity, refuse};
use chancery_server_replica::{Replica, command::rejected, instance_renewal::Batch};
use chancery_wire::{reasons::ReasonCode, v1};
use futures::FutureExt as _;
use tonic::{Code, Status};

/// Validates the tokens of identity providers, for enrolment, sign-in and token exchange.
pub(crate) struct ProviderTokens {
    pub replica: Replica,
    pub provider_keys: Arc<ProviderKeys>,
    pub reviewer: TokenReviewer,
    pub confirmations: Batch<InstanceNumber, Person>,
    pub namings: Batch<SecretHash, Naming>,
}

impl ProviderTokens {
    /// Enrols the caller's key, and returns the number of the instance.
    pub(crate) async fn enrol_by_identity_provider(
        &self,
        caller: &Caller,
        key: KeyThumbprint,
        message: v1::EnrolByPlatformRequest,
    ) -> Result<InstanceNumber, Status> {
        let shown = self.shown(message.token.trim(), Purpose::Enrolment).await?;
        self.enrol_validated(caller, key, shown, message).await
    }

    /// Enrols a key with an identity provider's token that is already validated.
    async fn enrol_validated(
        &self,
        caller: &Caller,
        key: KeyThumbprint,
        (identity_provider, shown): (Arc<IdentityProviderRecord>, ProviderToken),
        message: v1::EnrolByPlatformRequest,
    ) -> Result<InstanceNumber, Status> {
        let is_enrolled = |state: &State| Some(state.instance_by_token(&shown.hash, &key)?.number);
        // The response to an earlier attempt was lost.
        if let Some(number) = self.replica.consensus.read_state(is_enrolled) {
            return Ok(number);
        }
        if let Some(rejection) = self.predicted_rejection(&identity_provider, &shown) {
            return Err(rejected(&rejection));
        }
        self.review(&identity_provider, message.token.trim())
            .await?;
        let command = Command::EnrolByIdentityProvider(ProviderEnrolment {
            identity_provider_changed_at: identity_provider.changed_at,
            claims: shown.claims,
            valid_ms: shown.valid_ms,
            key,
            description: message.description.into(),
        });
        let actor = Actor::IdentityProvider(identity_provider.spec.name.clone());
        let evidence = Evidence::ProviderToken(shown.hash);
        let done = self
            .replica
            .command_of(caller, actor, evidence, message.meta, command)
            .await?;
        match done.answer {
            Answer::Instance(number) => Ok(number),
            _ => Err(Status::internal(
                "the enrolment command returned no instance",
            )),
        }
    }

    /// Enrols a caller that has an identity provider's token but no key, and returns the token's
    /// expiry in Unix seconds. The provider's rules are checked on each call.
    ///
    /// The token's hash serves as the instance's key, so the same token always maps to the same
    /// instance. No TLS client can authenticate with that hash.
    ///
    /// Once the token is verified, the hash is set on `connection`. Limits on requests and refusals
    /// then apply to the token instead of the caller's address.
    pub(crate) async fn enrolled_by_token(
        &self,
        caller: &Caller,
        connection: &mut Connection,
        token: &str,
    ) -> Result<u64, Status> {
        let (signed, _) = token.rsplit_once('.').unwrap_or_default();
        // This cannot collide with a real key, because DER begins with a different byte.
        let key = KeyThumbprint::of_spki(format!("platform token {signed}").as_bytes());
        let message = v1::EnrolByPlatformRequest {
            meta: None,
            token: token.to_owned(),
            description: "a client of the token endpoint".to_owned(),
        };
        let shown = self.shown(token, Purpose::Enrolment);
        let (identity_provider, shown) = match caller.check_rejections_of(connection) {
            Ok(()) => shown.await?,
            // The address is blocked for too many rejections, which other clients at that address
            // may have caused. Still accept a valid token, if it can be verified without waiting.
            Err(blocked) => shown.now_or_never().and_then(Result::ok).ok_or(blocked)?,
        };
        connection.asserted = Some(key);
        caller.check_rejections_of(connection)?;
        caller.charge_to(&Identity::Anyone, connection)?;
        let now_s = self.replica.now_s();
        if shown.expires_at <= now_s {
            return Err(refuse(
                Code::PermissionDenied,
                ReasonCode::PLATFORM_TOKEN_INVALID,
                "the token has expired",
                "send a new token from the identity provider",
            ));
        }
        let rule = identity_provider.spec.rule_for(&shown.claims);
        let agent = rule.map(|rule| rule.agent_of(&shown.claims));
        let agent = agent.and_then(Result::ok);
        // For the token's existing instance: whether it has this key, and whether it still belongs
        // to the rule's agent.
        let present = || {
            self.replica.consensus.read_state(|state| {
                let instance = state.instance_by_token(&shown.hash, &key).or_else(|| {
                    let last = state.current_instance(state.provider_token(&shown.hash)?.instance);
                    last.filter(|_| state.enrols_one_instance(&shown.claims))
                })?;
                Some((instance.key == key, agent.as_ref() == Some(&instance.agent)))
            })
        };
        // Do not replace the instance that a pod or job has enrolled with this token at any node.
        match self.replica.find(present).await? {
            Some((false, _)) => {
                return Err(refuse(
                    Code::PermissionDenied,
                    ReasonCode::PLATFORM_TOKEN_BARRED,
                    "another program has already enrolled its own key with this token",
                    "request tokens through that program, or get a new token from the identity \
                     provider",
                ));
            }
            Some((true, true)) => self.review(&identity_provider, token).await?,
            Some((true, false)) => return Err(no_rule(&identity_provider, &shown.claims)),
            None => {
                let found = (identity_provider, shown.clone());
                let enrolled = self.enrol_validated(caller, key, found, message).await;
                // Another request with the same token may have come first.
                if let Err(refusal) = enrolled
                    && present() != Some((true, true))
                {
                    return Err(refusal);
                }
            }
        }
        Ok(shown.expires_at)
    }

    /// Validates a token. Returns the identity provider that has a matching rule for `purpose`, and
    /// the token's verified claims.
    pub(crate) async fn shown(
        &self,
        token: &str,
        purpose: Purpose,
    ) -> Result<(Arc<IdentityProviderRecord>, ProviderToken), Status> {
        let issuer = issuer_of(token).map_err(|error| refused(&error))?;
        // Several identity providers may have one issuer, and differ in their audience or rules.
        let find = |state: &State| {
            let identity_providers = state
                .identity_providers()
                .filter(|it| it.spec.issuer == issuer);
            let mut identity_providers: Vec<_> = identity_providers.cloned().collect();
            // The first refusal is reported, so it should come from one that serves the purpose.
            identity_providers.sort_by_key(|it| purpose.rules(&it.spec).next().is_none());
            (!identity_providers.is_empty()).then_some(identity_providers)
        };
        let (identity_providers, _) = self.replica.find_in_state(find).await?;
        let mut first = None;
        for identity_provider in identity_providers.unwrap_or_default() {
            match self.checked_by(token, &identity_provider, purpose).await {
                Ok(shown)
                    if purpose
                        .rule_for(&identity_provider.spec, &shown.claims)
                        .is_some() =>
                {
                    return Ok((identity_provider, shown));
                }
                Ok(shown) => {
                    first.get_or_insert_with(|| no_rule(&identity_provider, &shown.claims));
                }
                Err(refusal) => {
                    first.get_or_insert(refusal);
                }
            }
        }
        Err(first.unwrap_or_else(|| {
            refuse(
                Code::PermissionDenied,
                ReasonCode::PLATFORM_UNKNOWN,
                format!(
                    "no trusted identity provider has the issuer `{}`",
                    issuer.escape_default()
                ),
                "ask a registrar to add the identity provider with `chancery platform put`",
            )
        }))
    }

    async fn checked_by(
        &self,
        token: &str,
        identity_provider: &IdentityProviderRecord,
        purpose: Purpose,
    ) -> Result<ProviderToken, Status> {
        let name = &identity_provider.spec.name;
        let Some(keys) = self.provider_keys.tried(identity_provider).await else {
            let (_, problem) = self.provider_keys.status(name);
            return Err(refuse(
                Code::Unavailable,
                ReasonCode::PLATFORM_KEYS_MISSING,
                format!(
                    "this node does not have the public keys of identity provider {name}: \
                     {problem}"
                ),
                "try again soon, or try another node; `chancery platform list` shows which nodes \
                 have the keys",
            ));
        };
        // Use the later of local and cluster time, so that a slow local clock accepts no expired
        // token.
        let now_s = self.replica.now_s();
        let further =
            (self.replica.consensus).read_state(|state| state.further_claims(identity_provider));
        check(
            token,
            &identity_provider.spec,
            purpose,
            &further,
            &keys,
            now_s,
        )
        .map_err(|error| match error {
            TokenError::UnknownKey(_)
                if matches!(identity_provider.spec.keys, ProviderKeySource::Given(_)) =>
            {
                refuse(
                    Code::PermissionDenied,
                    ReasonCode::PLATFORM_TOKEN_INVALID,
                    format!("the identity provider's token was refused: {error}"),
                    "ask a registrar to update the identity provider with its new JWKS (`chancery \
                     platform put --key-set`)",
                )
            }
            error => {
                if matches!(error, TokenError::UnknownKey(_)) {
                    self.provider_keys.refresh();
                }
                refused(&error)
            }
        })
    }

    /// The rejection that the enrolment command would get in the current state, if one is evident.
    fn predicted_rejection(
        &self,
        identity_provider: &IdentityProviderRecord,
        shown: &ProviderToken,
    ) -> Option<Rejection> {
        let rule = identity_provider.spec.rule_for(&shown.claims)?;
        let agent = match rule.agent_of(&shown.claims) {
            Ok(agent) => agent,
            Err(rejection) => return Some(rejection),
        };
        self.replica.consensus.read_state(|state| {
            let used = state.provider_token(&shown.hash);
            if let Some(used) = used.filter(|used| used.blocked) {
                let reason = Reason::ProviderTokenBlocked;
                return Some(Rejection::new(reason, used.instance));
            }
            if state.is_enrolment_suspended(&agent) {
                return Some(Rejection::new(
                    Reason::ActorSuspended,
                    format_args!("agent:{agent}"),
                ));
            }
            if rule.like.is_some() && state.is_removed(&agent) {
                return Some(Rejection::new(Reason::AgentRemoved, &agent));
            }
            let is_unknown = state.agent(&agent).is_none() && rule.like.is_none();
            is_unknown.then(|| Rejection::new(Reason::AgentUnknown, &agent))
        })
    }

    pub(super) async fn review(
        &self,
        identity_provider: &IdentityProviderRecord,
        token: &str,
    ) -> Result<(), Status> {
        let name = &identity_provider.spec.name;
        match self.reviewer.stands(&identity_provider.spec, token).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(refuse(
                Code::PermissionDenied,
                ReasonCode::PLATFORM_TOKEN_GONE,
                format!(
                    "identity provider {name} no longer accepts the token (TokenReview): its pod \
                     may have been deleted"
                ),
                "enrol with the token of a running pod",
            )),
            Err(why) => Err(refuse(
                Code::Unavailable,
                ReasonCode::PLATFORM_REVIEW_FAILED,
                format!("the TokenReview request to identity provider {name} failed: {why}"),
                "try again soon, or try another node",
            )),
        }
    }
}

fn refused(error: &TokenError) -> Status {
    match error {
        TokenError::UnknownKey(_) => refuse(
            Code::Unavailable,
            ReasonCode::PLATFORM_KEY_UNKNOWN,
            format!(
                "the identity provider's token was refused: {error}, according to this node's \
                 cached copy of the provider's JWKS"
            ),
            "try again in a few seconds: the node is fetching the identity provider's keys again",
        ),
        _ => refuse(
            Code::PermissionDenied,
            ReasonCode::PLATFORM_TOKEN_INVALID,
            format!("the identity provider's token was refused: {error}"),
            "get a new token from the identity provider; `chancery platform list` shows what the \
             cluster expects",
        ),
    }
}

/// The refusal for a token that matches no rule. It explains the mismatch with the closest rule.
pub(crate) fn no_rule(
    identity_provider: &IdentityProviderRecord,
    claims: &[ProviderClaim],
) -> Status {
    let name = &identity_provider.spec.name;
    let differing = |rule: &&chancery_authority::ProviderRule| {
        let differs = |claim: &&ProviderClaim| !claims.contains(claim);
        rule.claims.iter().filter(differs).count()
    };
    let closest = identity_provider.spec.rules.iter().min_by_key(differing);
    let why = closest.and_then(|rule| {
        let expected = rule.mismatch(claims)?;
        let mut values = claims.iter().filter(|claim| claim.name == expected.name);
        let came = match (values.next(), values.next()) {
            (Some(only), None) => format!("`{}`", only.value.escape_default()),
            (Some(_), Some(_)) => "a list without that value".to_owned(),
            (None, _) => "missing, or a list without that value".to_owned(),
        };
        Some(format!(
            "; the closest rule is the one for {}: it expects `{}` in the claim `{}`, but that \
             claim is {came}",
            rule.agent, expected.value, expected.name
        ))
    });
    refuse(
        Code::PermissionDenied,
        ReasonCode::PLATFORM_NO_RULE,
        format!(
            "the token matches no rule of identity provider {name}{}",
            why.unwrap_or_default()
        ),
        "ask a registrar for a matching rule; `chancery platform list` shows the rules",
    )
}
