//! Enrolment by a token of a platform. Whatever the token itself shows to be wrong is answered
//! without the log, which a caller without a good token must not fill.

use std::sync::Arc;

use chancery_authority::{
    Actor, Answer, Command, Evidence, PlatformClaim, PlatformEnrolment, PlatformKeys,
    PlatformRecord, PlatformSpec, Reason, Rejection, State,
};
use chancery_credential::{InstanceNumber, KeyThumbprint};
use chancery_machine::SystemClock;
use chancery_revocation::Clock;
use chancery_server_federation::identity_providers::{
    ProviderKeys, ProviderToken, TokenError, TokenReviewer, check, issuer_of,
};
use chancery_server_listener::caller::{Caller, refuse};
use chancery_server_replica::{Replica, command::rejected};
use chancery_wire::v1;
use tonic::{Code, Status};

/// Validates the tokens of identity providers, for enrolment, sign-in and token exchange.
pub(crate) struct ProviderTokens {
    pub replica: Replica,
    pub provider_keys: Arc<ProviderKeys>,
    pub reviewer: TokenReviewer,
}

impl ProviderTokens {
    /// Enrols the caller's key, and returns the number of the instance.
    pub(crate) async fn enrol_by_platform(
        &self,
        caller: &Caller,
        key: KeyThumbprint,
        message: v1::EnrolByPlatformRequest,
    ) -> Result<InstanceNumber, Status> {
        let shown = self.shown(message.token.trim(), enrols).await?;
        self.enrol_shown(caller, key, shown, message).await
    }

    /// Enrols a key by a token that was checked.
    async fn enrol_shown(
        &self,
        caller: &Caller,
        key: KeyThumbprint,
        (platform, shown): (Arc<PlatformRecord>, ProviderToken),
        message: v1::EnrolByPlatformRequest,
    ) -> Result<InstanceNumber, Status> {
        let is_enrolled = |state: &State| {
            let used = state.platform_token(&shown.hash)?;
            let instance = state.present_instance(used.instance)?;
            (instance.key == key).then_some(used.instance)
        };
        // The answer to an earlier attempt was lost.
        if let Some(number) = self.replica.consensus.read_state(is_enrolled) {
            return Ok(number);
        }
        if let Some(rejection) = self.foreseen(&platform, &shown) {
            return Err(rejected(&rejection));
        }
        self.review(&platform, message.token.trim()).await?;
        let command = Command::EnrolByPlatform(PlatformEnrolment {
            platform_changed_at: platform.changed_at,
            claims: shown.claims,
            valid_ms: shown.valid_ms,
            key,
            description: message.description.into(),
        });
        let actor = Actor::Platform(platform.spec.name.clone());
        let evidence = Evidence::PlatformToken(shown.hash);
        let done = self
            .replica
            .command_of(caller, actor, evidence, message.meta, command)
            .await?;
        match done.answer {
            Answer::Instance(number) => Ok(number),
            _ => Err(Status::internal(
                "an enrolment was answered without instance",
            )),
        }
    }

    /// Enrols whoever shows a token of a platform and has no key: the token's own hash stands for one, which no
    /// handshake can prove. Returns it, and when the token expires, seconds since the Unix epoch. The same token has
    /// the same instance. What the platform and its rules say counts at each call.
    pub(crate) async fn enrolled_by_token(
        &self,
        caller: &Caller,
        token: &str,
    ) -> Result<(KeyThumbprint, u64), Status> {
        let (signed, _) = token.rsplit_once('.').unwrap_or_default();
        // A public key in DER begins with another byte.
        let key = KeyThumbprint::of_spki(format!("platform token {signed}").as_bytes());
        let message = v1::EnrolByPlatformRequest {
            meta: None,
            token: token.to_owned(),
            description: "a client of the token endpoint".to_owned(),
        };
        let (platform, shown) = self.shown(token, enrols).await?;
        let now_s = SystemClock
            .now()
            .wall
            .max(self.replica.consensus.view().time());
        if shown.expires_at <= now_s {
            return Err(refuse(
                Code::PermissionDenied,
                "PLATFORM_TOKEN_INVALID",
                "the token has expired",
                "send the platform's next token",
            ));
        }
        let rule = platform.spec.rule_for(&shown.claims);
        let agent = rule.map(|rule| rule.agent_of(&shown.claims));
        let agent = agent.and_then(Result::ok);
        // The instance that the token has, with its key and whether it is still that of the rule's agent.
        let present = || {
            self.replica.consensus.read_state(|state| {
                let used = state.platform_token(&shown.hash)?;
                let instance = state.present_instance(used.instance)?;
                Some((instance.key == key, agent.as_ref() == Some(&instance.agent)))
            })
        };
        // Whoever has enrolled with the token, through whichever node, is not to be replaced.
        match self.replica.find(present).await? {
            Some((false, _)) => {
                return Err(refuse(
                    Code::PermissionDenied,
                    "PLATFORM_TOKEN_BARRED",
                    "a program has enrolled with this token, and has a key of its own",
                    "let that program get the tokens, or have the platform make another token",
                ));
            }
            Some((true, true)) => self.review(&platform, token).await?,
            Some((true, false)) => return Err(no_rule(&platform, &shown.claims)),
            None => {
                let found = (platform, shown.clone());
                let enrolled = self.enrol_shown(caller, key, found, message).await;
                // Another request with the same token may have come first.
                if let Err(refusal) = enrolled
                    && present() != Some((true, true))
                {
                    return Err(refusal);
                }
            }
        }
        Ok((key, shown.expires_at))
    }

    /// The platform of a token, which `has_rule` for it, and what the token shows.
    pub(crate) async fn shown(
        &self,
        token: &str,
        has_rule: impl Fn(&PlatformSpec, &[PlatformClaim]) -> bool,
    ) -> Result<(Arc<PlatformRecord>, ProviderToken), Status> {
        let issuer = issuer_of(token).map_err(|error| refused(&error))?;
        // Several platforms may have one issuer, and differ in their audience or rules.
        let find = |state: &State| {
            let platforms = state.platforms().filter(|it| it.spec.issuer == issuer);
            let platforms: Vec<_> = platforms.cloned().collect();
            (!platforms.is_empty()).then_some(platforms)
        };
        let (platforms, _) = self.replica.find_in_state(find).await?;
        let mut first = None;
        for platform in platforms.unwrap_or_default() {
            match self.checked_by(token, &platform).await {
                Ok(shown) if has_rule(&platform.spec, &shown.claims) => {
                    return Ok((platform, shown));
                }
                Ok(shown) => {
                    first.get_or_insert_with(|| no_rule(&platform, &shown.claims));
                }
                Err(refusal) => {
                    first.get_or_insert(refusal);
                }
            }
        }
        Err(first.unwrap_or_else(|| {
            refuse(
                Code::PermissionDenied,
                "PLATFORM_UNKNOWN",
                format!(
                    "no platform is trusted whose issuer is `{}`",
                    issuer.escape_default()
                ),
                "ask a registrar to add it with `chancery platform put`",
            )
        }))
    }

    async fn checked_by(
        &self,
        token: &str,
        platform: &PlatformRecord,
    ) -> Result<ProviderToken, Status> {
        let name = &platform.spec.name;
        let Some(keys) = self.provider_keys.tried(platform).await else {
            let (_, problem) = self.provider_keys.status(name);
            return Err(refuse(
                Code::Unavailable,
                "PLATFORM_KEYS_MISSING",
                format!("this node does not have the public keys of platform {name}: {problem}"),
                "try again soon, or another node; `chancery platform list` shows which nodes have them",
            ));
        };
        // A clock that is behind must not bring expired tokens back.
        let now_s = SystemClock
            .now()
            .wall
            .max(self.replica.consensus.view().time());
        let further = (self.replica.consensus).read_state(|state| state.further_claims(platform));
        check(token, &platform.spec, &further, &keys, now_s).map_err(|error| match error {
            TokenError::UnknownKey(_) if matches!(platform.spec.keys, PlatformKeys::Given(_)) => {
                refuse(
                    Code::PermissionDenied,
                    "PLATFORM_TOKEN_INVALID",
                    format!("the token is refused: {error}"),
                    "a registrar puts the platform again, with its new key set (--key-set)",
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

    /// Why the log would reject the enrolment now.
    fn foreseen(&self, platform: &PlatformRecord, shown: &ProviderToken) -> Option<Rejection> {
        let rule = platform.spec.rule_for(&shown.claims)?;
        let agent = match rule.agent_of(&shown.claims) {
            Ok(agent) => agent,
            Err(rejection) => return Some(rejection),
        };
        self.replica.consensus.read_state(|state| {
            let used = state.platform_token(&shown.hash);
            if let Some(used) = used.filter(|used| used.barred) {
                let reason = Reason::PlatformTokenBarred;
                return Some(Rejection::new(reason, used.instance));
            }
            if state.is_enrolling_suspended(&agent) {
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
        platform: &PlatformRecord,
        token: &str,
    ) -> Result<(), Status> {
        let name = &platform.spec.name;
        match self.reviewer.stands(&platform.spec, token).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(refuse(
                Code::PermissionDenied,
                "PLATFORM_TOKEN_GONE",
                format!(
                    "platform {name} does not stand by the token any more: its pod may be gone"
                ),
                "enrol with the token of a pod that runs",
            )),
            Err(why) => Err(refuse(
                Code::Unavailable,
                "PLATFORM_REVIEW_FAILED",
                format!("platform {name} could not be asked about the token: {why}"),
                "try again soon, or another node",
            )),
        }
    }
}

fn enrols(platform: &PlatformSpec, claims: &[PlatformClaim]) -> bool {
    platform.rule_for(claims).is_some()
}

fn refused(error: &TokenError) -> Status {
    match error {
        TokenError::UnknownKey(_) => refuse(
            Code::Unavailable,
            "PLATFORM_KEY_UNKNOWN",
            format!("the token is refused: {error}, as far as this node knows"),
            "try again in some seconds: the node fetches the platform's keys anew",
        ),
        _ => refuse(
            Code::PermissionDenied,
            "PLATFORM_TOKEN_INVALID",
            format!("the token is refused: {error}"),
            "have the platform make another token; `chancery platform list` shows what is expected",
        ),
    }
}

/// Names what keeps the token from the rule that it comes closest to.
pub(crate) fn no_rule(platform: &PlatformRecord, claims: &[PlatformClaim]) -> Status {
    let name = &platform.spec.name;
    let differing = |rule: &&chancery_authority::PlatformRule| {
        let differs = |claim: &&PlatformClaim| !claims.contains(claim);
        rule.claims.iter().filter(differs).count()
    };
    let closest = platform.spec.rules.iter().min_by_key(differing);
    let why = closest.and_then(|rule| {
        let expected = rule.mismatch(claims)?;
        let came = claims.iter().find(|claim| claim.name == expected.name);
        let came = came.map_or_else(
            || "missing".to_owned(),
            |claim| format!("`{}`", claim.value.escape_default()),
        );
        Some(format!(
            "; the rule for {} comes closest, which expects `{}` as `{}`, and that is {came}",
            rule.agent, expected.value, expected.name
        ))
    });
    refuse(
        Code::PermissionDenied,
        "PLATFORM_NO_RULE",
        format!(
            "the token matches no rule of platform {name}{}",
            why.unwrap_or_default()
        ),
        "ask a registrar; `chancery platform list` shows the rules",
    )
}
