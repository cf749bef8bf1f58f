//! Identity providers, whose tokens enrol instances: a Kubernetes cluster, GitHub
//! Actions, or any OIDC issuer that a registrar trusts.
//!
//! The node that receives a request checks the token's signature, audience and expiry. Everything
//! else is decided here, when the command is applied: which rule the token's claims match, and
//! whether the token has already enrolled an instance.

mod enrolment_transitions;
pub(crate) mod rule;
pub(crate) mod source;
mod transitions;

use std::sync::Arc;

use chancery_credential::{
    InstanceNumber, KeyThumbprint, OwnerName, PrincipalName, Revision, SecretHash, SpiffeId,
    Subject,
};

use crate::bounds::{
    LONGEST_ENROLMENT_MS, MAX_CLAIM_BYTES, MAX_PROVIDER_KEYS_BYTES, MAX_PROVIDER_RULES,
    MAX_PROVIDER_URL_BYTES,
};
use crate::command::details::{Details, hash_of};
use crate::command::rejection::{Reason, Rejection};
use crate::identity_provider::rule::{People, ProviderClaim, ProviderRule, fill};
use crate::instance::InstanceRecord;
use crate::state::State;
use crate::state::encoding::Canonical;
use crate::state::key_holders::Holder;
use crate::state::lists::is_ordered;
use crate::state::validate::{Broken, ensure};

/// The claims that identify a pod, job or machine, and are the same in all its tokens. In order,
/// they are for Kubernetes, GitHub Actions, GitLab CI, EC2 and Compute Engine.
pub(crate) const WORKLOAD_CLAIMS: [&str; 5] = [
    "/kubernetes.io/pod/uid",
    "check_run_id",
    "job_id",
    "/https:~1~1sts.amazonaws.com~1/ec2_source_instance_arn",
    "/google/compute_engine/instance_id",
];

/// The claim under which a node passes on the instance that a federated cluster's token names in
/// `set`. Like a machine, that instance can enrol several, which are suspended together.
pub const REMOTE_INSTANCE_CLAIM: &str = "chancery_instance";

/// How many of [`WORKLOAD_CLAIMS`] identify a pod or job. The others identify a machine.
const JOB_CLAIMS: usize = 3;

/// An identity provider, and which of its tokens enrol an instance of which agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentityProviderSpec {
    /// The identity provider's unique name.
    pub name: PrincipalName,
    /// The `iss` of its tokens, octet for octet.
    pub issuer: String,
    /// The only `aud` that its tokens may have.
    pub audience: String,
    /// Where its public keys come from.
    pub keys: ProviderKeySource,
    /// The Kubernetes TokenReview URL, used to reject the tokens of deleted pods. Empty disables
    /// the review.
    pub review_url: String,
    /// 1 to 64 rules. The first one that matches a token applies.
    pub rules: Vec<ProviderRule>,
    /// A pattern for the tenant of the people who sign in at this provider. `{name}` stands for the
    /// value of the claim `name`. Empty means that they have no tenant.
    pub tenant: String,
    /// The claim that identifies a person's account; empty for the default.
    pub account_claim: String,
}

/// Where the public keys of an identity provider come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProviderKeySource {
    /// Each node fetches them over HTTPS.
    Fetched {
        /// The URL of the JWKS; empty: the one that the issuer's metadata names.
        url: String,
        /// The root certificates for verifying the server, as PEM. Empty means the node's system
        /// roots.
        roots: String,
    },
    /// A static JWKS that a registrar supplied.
    Given(String),
}

/// An identity provider on record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentityProviderRecord {
    /// The configuration, which was validated before it was stored.
    pub spec: IdentityProviderSpec,
    /// The revision of the last change. Never after the applied revision.
    pub changed_at: Revision,
    /// Requests made before this time do not change the record, in milliseconds since the Unix
    /// epoch.
    pub asked_ms: u64,
}

/// The record of an identity provider token that was used to enrol an instance or to sign in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProviderTokenRecord {
    /// The hash of the token's signed part, which is the primary key.
    pub token: SecretHash,
    /// The last instance that it enrolled.
    pub instance: InstanceNumber,
    /// The log time at which the token has certainly expired, in milliseconds.
    pub ends_ms: u64,
    /// Whether the token may not be used again: its instance was removed by an operator or while
    /// suspended, or the token was used for an SSO sign-in.
    pub blocked: bool,
}

/// An enrolment by an identity provider's token. The token's hash is the evidence of the actor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProviderEnrolment {
    /// [`IdentityProviderRecord::changed_at`] when the node validated the token.
    pub identity_provider_changed_at: Revision,
    /// The claims of the token that the identity provider's rules or [`State::further_claims`]
    /// name, as far as it has them, in order of their names.
    pub claims: Vec<ProviderClaim>,
    /// An upper bound on the token's remaining lifetime, in milliseconds. At most a week.
    pub valid_ms: u64,
    /// The instance's key, which the caller proved.
    pub key: KeyThumbprint,
    /// A description of where the instance runs. At most 256 bytes.
    pub description: arcstr::ArcStr,
}

pub(crate) fn is_https(url: &str) -> bool {
    url.len() <= MAX_PROVIDER_URL_BYTES
        && url.strip_prefix("https://").is_some_and(|rest| {
            !rest.is_empty()
                && !rest.starts_with('/')
                && rest.bytes().all(|it| it.is_ascii_graphic())
        })
}

impl IdentityProviderSpec {
    /// The rule by which a token with these claims enrols an instance.
    #[must_use]
    pub fn rule_for(&self, claims: &[ProviderClaim]) -> Option<&ProviderRule> {
        let mut rules =
            (self.rules.iter()).filter(|rule| rule.people.is_none() && rule.operators.is_none());
        rules.find(|rule| rule.mismatch(claims).is_none())
    }

    /// The rule by which a token with these claims stands for a person.
    #[must_use]
    pub fn people_rule_for(&self, claims: &[ProviderClaim]) -> Option<(&ProviderRule, &People)> {
        let rules = self.rules.iter();
        let mut rules = rules.filter_map(|rule| Some((rule, rule.people.as_deref()?)));
        rules.find(|(rule, _)| rule.mismatch(claims).is_none())
    }

    /// A hash that identifies the pod, CI job or machine named in these claims, if they name one.
    pub(crate) fn workload_of(&self, claims: &[ProviderClaim]) -> Option<SecretHash> {
        let claim = |name: &str| claims.iter().find(|claim| claim.name == name);
        let mut names = WORKLOAD_CLAIMS.into_iter().chain([REMOTE_INSTANCE_CLAIM]);
        let claim = names.find_map(claim)?;
        Some(SecretHash::of_secret(&format!("{} {claim}", self.issuer)))
    }

    /// Whether this configuration only appends rules to `before`, and keeps its issuer and tenant.
    /// If so, every token that matched a rule in `before` still gets the same name, template, grant
    /// set and tenant.
    pub(crate) fn extends(&self, before: &Self) -> bool {
        let set = |rule: &ProviderRule| rule.people.as_ref().map(|it| it.grant_set.clone());
        let is_same = |(new, old): (&ProviderRule, &ProviderRule)| {
            (&new.claims, &new.agent, &new.like, set(new))
                == (&old.claims, &old.agent, &old.like, set(old))
        };
        self.issuer == before.issuer
            && self.tenant == before.tenant
            && self.rules.len() >= before.rules.len()
            && self.rules.iter().zip(&before.rules).all(is_same)
    }

    pub(crate) fn has_people(&self) -> bool {
        self.rules.iter().any(|rule| rule.people.is_some())
    }

    /// Validates the fields. The transition checks that the named agents exist.
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        let refuse = |why: &str| Err(Rejection::new(Reason::IdentityProviderInvalid, why));
        if !is_https(&self.issuer) {
            return refuse("its issuer must be an https URL of at most 512 bytes");
        }
        if self.audience.is_empty() || self.audience.len() > MAX_PROVIDER_URL_BYTES {
            return refuse("its audience must have 1 to 512 bytes");
        }
        if !self.review_url.is_empty() && !is_https(&self.review_url) {
            return refuse("its TokenReview URL must be an https URL of at most 512 bytes");
        }
        match &self.keys {
            ProviderKeySource::Fetched { url, roots } => {
                if !url.is_empty() && !is_https(url) {
                    return refuse("its JWKS URL must be an https URL of at most 512 bytes");
                }
                if roots.len() > MAX_PROVIDER_KEYS_BYTES {
                    return refuse("its CA certificates must total at most 65536 bytes");
                }
            }
            ProviderKeySource::Given(keys) => {
                if keys.is_empty() || keys.len() > MAX_PROVIDER_KEYS_BYTES {
                    return refuse("its JWKS must have 1 to 65536 bytes");
                }
            }
        }
        if self.rules.is_empty() || self.rules.len() > MAX_PROVIDER_RULES {
            return refuse("it must have 1 to 64 rules");
        }
        let example = fill(&self.tenant, |_| Ok("x".to_owned()))?;
        let is_name = self.tenant.len() <= MAX_CLAIM_BYTES && example.parse::<OwnerName>().is_ok();
        if !self.tenant.is_empty() && !is_name {
            return refuse(
                "its tenant must be a name, in which `{name}` stands for the value of a claim",
            );
        }
        if self.account_claim.len() > MAX_CLAIM_BYTES {
            return refuse("the name of its account claim must have at most 512 bytes");
        }
        self.check_operators()?;
        self.rules.iter().try_for_each(ProviderRule::check)
    }

    pub(crate) fn describe(&self, details: &mut Details) {
        details.field("issuer", &self.issuer);
        let audience = details.word(&self.audience);
        details.field("audience", audience);
        match &self.keys {
            ProviderKeySource::Fetched { url, roots } => {
                if !url.is_empty() {
                    details.field("keys", url);
                }
                if !roots.is_empty() {
                    details.field("roots-sha256", hash_of(roots));
                }
            }
            ProviderKeySource::Given(keys) => details.field("keys-sha256", hash_of(keys)),
        }
        if !self.review_url.is_empty() {
            details.field("review", &self.review_url);
        }
        for (name, value) in [
            ("tenant", &self.tenant),
            ("account-claim", &self.account_claim),
        ] {
            if !value.is_empty() {
                let value = details.word(value);
                details.field(name, value);
            }
        }
        for rule in &self.rules {
            let claim = |it: &ProviderClaim| format!("{}={:?}", details.word(&it.name), it.value);
            let claims: Vec<_> = rule.claims.iter().map(claim).collect();
            let agent = details.word(&rule.agent);
            let set = rule.people.as_ref().map(|people| {
                let agents: Vec<_> = people.agents.iter().map(SpiffeId::as_str).collect();
                format!("[{}]by[{}]", people.grant_set, agents.join(","))
            });
            let like =
                (rule.like.as_ref()).map_or_else(String::new, |like| format!(",like={like}"));
            let operators = rule.operators.as_ref().map(|it| it.describe());
            let set = set.or(operators).unwrap_or_default();
            details.field(
                "rule",
                format_args!("{}->{agent}{set}{like}", claims.join(",")),
            );
        }
    }

    fn encode(&self, out: &mut Canonical) {
        let Self {
            name,
            issuer,
            audience,
            keys,
            review_url,
            rules,
            tenant,
            account_claim,
        } = self;
        out.text(name.as_str());
        out.text(issuer);
        out.text(audience);
        match keys {
            ProviderKeySource::Fetched { url, roots } => {
                out.u8(1);
                out.text(url);
                out.text(roots);
            }
            ProviderKeySource::Given(keys) => {
                out.u8(2);
                out.text(keys);
            }
        }
        out.text(review_url);
        out.list(rules, |out, rule| rule.encode(out));
        // Omitted when absent, so that stored rows keep their digest.
        if !tenant.is_empty() || !account_claim.is_empty() {
            out.text("people's settings");
            out.text(tenant);
            out.text(account_claim);
        }
    }
}

impl IdentityProviderRecord {
    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self {
            spec,
            changed_at,
            asked_ms,
        } = self;
        spec.encode(out);
        out.u64(changed_at.0);
        out.u64(*asked_ms);
    }

    pub(crate) fn validate(&self, state: &State) -> Result<(), Broken> {
        ensure(
            self.changed_at <= state.revision() && self.spec.check().is_ok(),
            format_args!(
                "the stored record of identity provider {} is invalid",
                self.spec.name
            ),
        )
    }
}

impl ProviderTokenRecord {
    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self {
            token,
            instance,
            ends_ms,
            blocked,
        } = self;
        out.fixed(token.as_bytes());
        out.u64(instance.0);
        out.u64(*ends_ms);
        out.flag(*blocked);
    }

    pub(crate) fn validate(&self, state: &State) -> Result<(), Broken> {
        ensure(
            self.instance.0 <= state.revision().0,
            "an identity provider's token enrolled an instance at a revision that is ahead of the \
             log",
        )
    }
}

/// Checks the validity period and the claims that a node forwarded from a provider's token.
pub(crate) fn check_forwarded_token(
    valid_ms: u64,
    claims: &[ProviderClaim],
    max_claims: usize,
) -> Result<(), Rejection> {
    if valid_ms > LONGEST_ENROLMENT_MS {
        return Err(Rejection::new(Reason::ProviderTokenTooLong, valid_ms));
    }
    let is_short =
        |claim: &ProviderClaim| claim.name.len().max(claim.value.len()) <= MAX_CLAIM_BYTES;
    let is_sound = claims.len() <= max_claims && is_ordered(claims) && claims.iter().all(is_short);
    if !is_sound {
        let why = "the node forwarded token claims that are too many, too long or unsorted";
        return Err(Rejection::new(Reason::IdentityProviderInvalid, why));
    }
    Ok(())
}

impl ProviderEnrolment {
    pub(crate) fn check(&self, max_claims: usize) -> Result<(), Rejection> {
        check_forwarded_token(self.valid_ms, &self.claims, max_claims)
    }

    pub(crate) fn describe(&self, details: &mut Details) {
        details.field("key", self.key);
        details.field("description", format_args!("{:?}", self.description));
        for claim in &self.claims {
            details.field("claim", claim);
        }
    }
}

impl State {
    /// An identity provider.
    #[must_use]
    pub fn identity_provider(&self, name: &PrincipalName) -> Option<&Arc<IdentityProviderRecord>> {
        self.tables.identity_providers.get(name)
    }

    /// Whether a rule of an identity provider gives this name to people, so that no agent can have
    /// it.
    #[must_use]
    pub fn is_person(&self, id: &SpiffeId) -> bool {
        let identity_providers = self.tables.identity_providers.values();
        let mut rules =
            identity_providers.flat_map(|identity_provider| &identity_provider.spec.rules);
        rules.any(|rule| rule.people.is_some() && rule.may_name(id))
    }

    /// Whether an identity provider may suspend this subject, which must be an agent that the
    /// provider's tokens can enrol as, or an instance that one of its rules enrolled.
    pub(crate) fn provider_may_suspend(
        &self,
        identity_provider: &IdentityProviderRecord,
        subject: &Subject,
    ) -> bool {
        if let Some(instance) = self.instance_of(subject).and_then(|it| self.instance(it)) {
            let mut rules = identity_provider.spec.enrolment_rules();
            return rules.any(|(hash, _)| instance.rules().contains(&hash));
        }
        let Subject::Agent(id) = subject else {
            return false;
        };
        let mut rules = identity_provider.spec.rules.iter();
        rules.any(|rule| rule.may_name(id))
    }

    /// The templates of the rules that would register this agent if it did not exist.
    pub fn templates_for<'a>(&'a self, id: &'a SpiffeId) -> impl Iterator<Item = &'a SpiffeId> {
        let rules = self
            .identity_providers()
            .flat_map(|identity_provider| &identity_provider.spec.rules);
        rules.filter_map(|rule| rule.like.as_ref().filter(|_| rule.may_name(id)))
    }

    /// Every identity provider, in order.
    pub fn identity_providers(&self) -> impl Iterator<Item = &Arc<IdentityProviderRecord>> {
        self.tables.identity_providers.values()
    }

    /// Whether a token with these claims has one instance at a time, because it names a pod or job.
    /// A cloud gives all programs on a machine the same token, so any other token has several.
    #[must_use]
    pub fn enrols_one_instance(&self, claims: &[ProviderClaim]) -> bool {
        let mut names = WORKLOAD_CLAIMS.into_iter().take(JOB_CLAIMS);
        !self.ends_dependants() || names.any(|name| claims.iter().any(|claim| claim.name == name))
    }

    /// The instances that enrolled with tokens of the instance `remote` of the federated cluster
    /// `identity_provider`.
    pub fn instances_enrolled_from(
        &self,
        identity_provider: &IdentityProviderSpec,
        remote: InstanceNumber,
    ) -> impl Iterator<Item = InstanceNumber> + use<'_> {
        let claim = ProviderClaim {
            name: REMOTE_INSTANCE_CLAIM.to_owned(),
            value: remote.set_name().to_string(),
        };
        let workload = identity_provider.workload_of(&[claim]).into_iter();
        workload.flat_map(|workload| self.instances_in(&workload).map(|it| it.number))
    }

    /// The instance with this key, if the identity provider's token `token` enrolled it.
    #[must_use]
    pub fn instance_by_token(
        &self,
        token: &SecretHash,
        key: &KeyThumbprint,
    ) -> Option<&Arc<InstanceRecord>> {
        let Holder::Instance(number) = self.holder(key)? else {
            return None;
        };
        let instance = self.current_instance(number);
        instance.filter(|instance| instance.provider_token.as_deref() == Some(token))
    }

    /// What is known about an identity provider's token that enrolled an instance.
    #[must_use]
    pub fn provider_token(&self, token: &SecretHash) -> Option<&ProviderTokenRecord> {
        self.tables
            .provider_tokens
            .get(token)
            .map(|record| &**record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_https_accepts_only_https_urls_with_a_host_and_no_spaces() {
        assert!(is_https("https://token.actions.githubusercontent.com"));
        for wrong in [
            "http://a",
            "https://",
            "https:///etc",
            "https://a b",
            "file:///etc",
            "",
        ] {
            assert!(!is_https(wrong), "{wrong}");
        }
    }
}
