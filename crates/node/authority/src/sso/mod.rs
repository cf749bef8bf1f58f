//! Single sign-on (SSO) for operators: an identity provider's rules give them roles for a limited
//! time.

mod transitions;

use std::sync::Arc;

use chancery_credential::{KeyThumbprint, OwnerName, PrincipalName, Revision};

use crate::access::role::{Role, Roles};
use crate::bounds::MAX_PROVIDER_CLAIMS;
use crate::command::details::Details;
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::identity_provider::rule::{ProviderClaim, ProviderRule, fill};
use crate::identity_provider::{IdentityProviderSpec, check_forwarded_token};
use crate::principal::operator::{OperatorRecord, check_limit};
use crate::state::State;
use crate::state::encoding::Canonical;
use crate::state::lists::sorted;

/// The shortest SSO session, in milliseconds.
pub const SHORTEST_SIGN_IN_MS: u64 = 60_000;
/// The longest SSO session: 12 hours, in milliseconds.
pub const LONGEST_SIGN_IN_MS: u64 = 12 * 3_600_000;
/// The claim that binds an ID token to the key of the person who signs in (OpenID Connect Core 1.0 §2):
/// its value is the key's thumbprint.
pub const NONCE: &str = "nonce";

/// The claim that identifies an account at its provider (OpenID Connect Core 1.0 §5.7). Unlike an
/// e-mail address, the account's holder cannot change it.
pub(crate) const ACCOUNT: &str = "sub";

/// What a rule gives the people whose tokens match it. [`ProviderRule::agent`] is the operator's
/// name, and [`ProviderRule::lifetime_ms`] how long they stay signed in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operators {
    /// The roles that the rule gives, at least one.
    pub roles: Roles,
    /// The only owners whose agents they manage; empty: all.
    pub owners: Vec<OwnerName>,
}

/// A person signs in. The hash of the ID token is the evidence of the actor, which is the identity
/// provider.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignIn {
    /// The operator's name, as the identity provider's rules make it from the claims.
    pub name: PrincipalName,
    /// The provider's [`changed_at`](crate::IdentityProviderRecord::changed_at) when the token was
    /// validated.
    pub identity_provider_changed_at: Revision,
    /// The ID token's relevant claims, sorted by name. A claim with several values has one entry
    /// for each value.
    pub claims: Vec<ProviderClaim>,
    /// An upper bound on the ID token's remaining lifetime, in milliseconds. At most a week.
    pub valid_ms: u64,
    /// The person's new key, which the caller proved.
    pub key: KeyThumbprint,
    /// The longest that the person wants to stay signed in, in milliseconds.
    pub lasts_ms: u64,
}

/// How an operator signed in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedIn {
    /// The identity provider. Removing it also removes the operator.
    pub identity_provider: PrincipalName,
    /// The claims of the operator's ID token.
    pub claims: Vec<ProviderClaim>,
}

/// The combined result of all SSO rules that a token matches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignInTerms {
    /// The operator's name.
    pub name: PrincipalName,
    /// The union of the roles that the matching rules give.
    pub roles: Roles,
    /// The owners of all rules; empty: no limit. Each role has its own limit
    /// ([`State::owner_limit`]).
    pub owners: Vec<OwnerName>,
    /// The shortest session lifetime among the matching rules, in milliseconds.
    pub lifetime_ms: u64,
}

impl IdentityProviderSpec {
    /// Whether the provider is used for operator SSO. If so, all its rules are SSO rules.
    #[must_use]
    pub fn has_operators(&self) -> bool {
        self.rules.iter().any(|rule| rule.operators.is_some())
    }

    /// The operator name, roles and limits for a token with these claims; `None` if no rule
    /// matches.
    ///
    /// # Errors
    /// [`Reason::SignInName`]: the claims make no operator's name.
    pub fn sign_in_terms(
        &self,
        claims: &[ProviderClaim],
    ) -> Result<Option<SignInTerms>, Rejection> {
        let matching = self
            .rules
            .iter()
            .filter(|rule| rule.mismatch(claims).is_none());
        let matching = matching.filter_map(|rule| Some((rule, rule.operators.as_deref()?)));
        let matching: Vec<(&ProviderRule, &Operators)> = matching.collect();
        let Some((first, _)) = matching.first() else {
            return Ok(None);
        };
        let joined = |is_limited: bool| {
            let of_kind = matching.iter().map(|(_, it)| it);
            let of_kind = of_kind.filter(|grant| grant.owners.is_empty() != is_limited);
            of_kind
                .flat_map(|grant| grant.roles.iter())
                .collect::<Roles>()
        };
        let (limited, free) = (joined(true), joined(false));
        let roles: Roles = limited.iter().chain(free.iter()).collect();
        // A rule's owner limit is ignored if other rules give the same roles without a limit.
        let is_free = roles.contains(Role::Admin) || limited.iter().all(|role| free.contains(role));
        let owners = matching
            .iter()
            .flat_map(|(_, it)| it.owners.iter().cloned());
        let owners: Vec<OwnerName> = owners.filter(|_| !is_free).collect();
        Ok(Some(SignInTerms {
            name: first.operator_of(claims)?,
            roles,
            owners: sorted(&owners).into(),
            lifetime_ms: (matching.iter().map(|(rule, _)| rule.lifetime_ms))
                .min()
                .unwrap_or(SHORTEST_SIGN_IN_MS),
        }))
    }

    /// Checks that the provider's SSO rules are consistent with each other.
    pub(crate) fn check_operators(&self) -> Result<(), Rejection> {
        if !self.has_operators() {
            return Ok(());
        }
        let refuse = |why: &str| Err(Rejection::new(Reason::ProviderRule, why));
        if self.rules.iter().any(|rule| rule.operators.is_none()) {
            return refuse(
                "an identity provider for operator SSO can have only operator rules (add a \
                 separate provider for agents or people)",
            );
        }
        let mut names = self.rules.iter().map(|rule| &rule.agent);
        let first = names.next();
        if names.any(|name| Some(name) != first) {
            return refuse(
                "all of the provider's rules must use the same pattern for operator names",
            );
        }
        Ok(())
    }
}

impl ProviderRule {
    /// The name of the operator with these claims.
    fn operator_of(&self, claims: &[ProviderClaim]) -> Result<PrincipalName, Rejection> {
        let refuse = |why: String| Rejection::new(Reason::SignInName, why);
        let name = fill(&self.agent, |name| {
            let mut values = claims.iter().filter(|claim| claim.name == name);
            match (values.next(), values.next()) {
                (Some(only), None) if !only.value.is_empty() => Ok(only.value.clone()),
                (None, _) => Err(refuse(format!("the token has no claim `{name}`"))),
                _ => Err(refuse(format!(
                    "the token's claim `{name}` is not a single non-empty string"
                ))),
            }
        })?;
        let shown: String = name
            .chars()
            .take(64)
            .flat_map(char::escape_default)
            .collect();
        name.parse()
            .map_err(|_| refuse(format!("`{shown}` is not a valid operator name")))
    }

    pub(crate) fn check_for_operators(&self, operators: &Operators) -> Result<(), Rejection> {
        let refuse = |why: &str| Err(Rejection::new(Reason::ProviderRule, why));
        if self.people.is_some() || self.like.is_some() {
            return refuse(
                "a rule for operators cannot have a template (`like`) or also be a rule for people",
            );
        }
        if operators.roles.is_empty() {
            return refuse("a rule for operators must give at least one role");
        }
        if !self.agent.contains('{') {
            return refuse(
                "the name pattern for operators must contain a claim that is unique to each \
                 operator",
            );
        }
        if !(SHORTEST_SIGN_IN_MS..=LONGEST_SIGN_IN_MS).contains(&self.lifetime_ms) {
            return refuse("an operator's SSO session must last 1 minute to 12 hours");
        }
        check_limit(operators.roles, &operators.owners)?;
        let example = self.names().map(|name| ProviderClaim {
            name: name.to_owned(),
            value: "x".to_owned(),
        });
        let mut example: Vec<_> = example.collect();
        example.sort();
        example.dedup();
        self.operator_of(&example).map(drop)
    }
}

impl Operators {
    pub(crate) fn describe(&self) -> String {
        let owners: String = (self.owners.iter())
            .map(|it| format!(",owner:{it}"))
            .collect();
        format!("[{}{owners}]", self.roles.as_typed())
    }

    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self { roles, owners } = self;
        out.text("operators");
        out.u8(roles.bits());
        out.list(owners, |out, owner| out.text(owner.as_str()));
    }
}

impl SignIn {
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        check_forwarded_token(self.valid_ms, &self.claims, MAX_PROVIDER_CLAIMS)?;
        // The nonce binds the ID token to the caller's key, so a stolen token is useless.
        let key = self.key.to_string();
        let mut nonces = self.claims.iter().filter(|claim| claim.name == NONCE);
        if nonces.next().is_none_or(|nonce| nonce.value != key) || nonces.next().is_some() {
            return Err(Rejection::new(Reason::SignInKey, key));
        }
        if !(SHORTEST_SIGN_IN_MS..=LONGEST_SIGN_IN_MS).contains(&self.lasts_ms) {
            return Err(Rejection::new(Reason::SignInTooLong, self.lasts_ms / 1_000));
        }
        Ok(())
    }

    pub(crate) fn describe(&self, details: &mut Details) {
        details.field("key", self.key);
        details.field("lasts-s", self.lasts_ms / 1_000);
        for claim in self.claims.iter().filter(|claim| claim.name != NONCE) {
            details.field("claim", claim);
        }
    }
}

/// Whether two claim sets from one issuer may belong to the same account: their `sub` claims are
/// equal, or one is missing.
pub(crate) fn may_be_one_account(one: &[ProviderClaim], other: &[ProviderClaim]) -> bool {
    let is_account = |claim: &&ProviderClaim| claim.name == ACCOUNT;
    let accounts = one
        .iter()
        .find(is_account)
        .zip(other.iter().find(is_account));
    accounts.is_none_or(|(one, other)| one == other)
}

impl State {
    /// Whether an actor is this operator, or has signed in with the same account under another name.
    pub(crate) fn is_same_person(&self, actor: &Actor, operator: &OperatorRecord) -> bool {
        let issuer = |it: &SignedIn| {
            self.identity_provider(&it.identity_provider)
                .map(|provider| &provider.spec.issuer)
        };
        let own = self
            .operator_of(actor)
            .and_then(|operator| operator.signed_in.as_deref());
        let both = own.zip(operator.signed_in.as_deref());
        actor.is_operator(&operator.name)
            || both.is_some_and(|(one, other)| {
                issuer(one) == issuer(other) && may_be_one_account(&one.claims, &other.claims)
            })
    }

    /// The operators whose sign-in ends when a provider is replaced by `next`, or removed.
    pub(crate) fn signed_out_by(
        &self,
        identity_provider: &PrincipalName,
        next: Option<&IdentityProviderSpec>,
    ) -> Vec<&Arc<OperatorRecord>> {
        let present = self
            .identity_provider(identity_provider)
            .map(|record| &record.spec);
        let rules = next.filter(|next| {
            present.is_some_and(|current| {
                current.issuer == next.issuer && current.audience == next.audience
            })
        });
        let is_signed_out = |operator: &&Arc<OperatorRecord>| {
            operator.signed_in.as_ref().is_some_and(|signed_in| {
                signed_in.identity_provider == *identity_provider
                    && !rules.is_some_and(|rules| signed_in.is_unchanged_under(rules, operator))
            })
        };
        self.operators().filter(is_signed_out).collect()
    }
}

impl SignedIn {
    /// Whether the rules in `spec` still give the operator the same name, roles and owners.
    fn is_unchanged_under(&self, spec: &IdentityProviderSpec, operator: &OperatorRecord) -> bool {
        let terms = spec.sign_in_terms(&self.claims).ok().flatten();
        terms.is_some_and(|terms| {
            let now = (&terms.name, terms.roles, &terms.owners);
            now == (&operator.name, operator.roles, &operator.owners)
        })
    }

    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self {
            identity_provider,
            claims,
        } = self;
        out.text("signed in");
        out.text(identity_provider.as_str());
        out.list(claims, |out, claim| {
            out.text(&claim.name);
            out.text(&claim.value);
        });
    }
}
