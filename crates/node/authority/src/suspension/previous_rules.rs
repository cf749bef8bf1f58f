//! An identity provider's rules decide the name of a person or a workload, and suspensions apply to
//! names. Changing the rules must not lift a suspension, so a token is also checked against the
//! names that earlier rules gave it during the suspension.

use std::collections::BTreeSet;

use chancery_credential::{Audience, GrantSetName, Revision, SpiffeId, Subject};

use crate::identity_provider::rule::{ProviderClaim, ProviderRule, placeholders};
use crate::identity_provider::{
    IdentityProviderRecord, IdentityProviderSpec, REMOTE_INSTANCE_CLAIM, WORKLOAD_CLAIMS,
};
use crate::sso::ACCOUNT;
use crate::state::State;

impl State {
    /// The claims that a node has to pass on from a provider's token, besides those that the
    /// provider's own rules name.
    #[must_use]
    pub fn further_claims(&self, identity_provider: &IdentityProviderRecord) -> BTreeSet<String> {
        let account = self
            .account_claims(&identity_provider.spec.issuer)
            .chain([ACCOUNT]);
        if identity_provider.spec.has_operators() {
            return account.map(str::to_owned).collect();
        }
        let names = self.other_rules(identity_provider).flat_map(|(spec, _)| {
            (spec.rules.iter().flat_map(ProviderRule::names)).chain(placeholders(&spec.tenant))
        });
        let names = names
            .chain(account.filter(|_| identity_provider.spec.has_people()))
            .chain(self.ends_dependants().then_some(ACCOUNT))
            .chain(self.ends_dependants().then_some(REMOTE_INSTANCE_CLAIM))
            .map(str::to_owned);
        names.chain(WORKLOAD_CLAIMS.map(str::to_owned)).collect()
    }

    /// Whether no agent may act for a person at an audience: a suspension covers the person's
    /// current or previous name, an agent has that name, or `identity_provider` was changed or
    /// removed after the person's token was validated.
    #[must_use]
    pub fn is_person_blocked(
        &self,
        person: &SpiffeId,
        identity_provider: &IdentityProviderRecord,
        claims: &[ProviderClaim],
        audience: &Audience,
    ) -> bool {
        let present = self.identity_provider(&identity_provider.spec.name);
        let is_taken = |set: &GrantSetName| self.took(set, &audience.clone().into());
        present.is_none_or(|present| present.changed_at != identity_provider.changed_at)
            || self.is_suspended(&Subject::Agent(person.clone()))
            || self.agent(person).is_some()
            || (self.naming(&identity_provider.spec, claims))
                .is_some_and(|it| self.suspension_of(&it.account, &it.name).is_some())
            || (self.suspension_under_previous_rules(identity_provider, claims, None, is_taken))
                .is_some()
    }

    /// A suspension that covered the holder of a token before the provider's rules were changed.
    /// `source` is the registration that the holder would act by now, and `is_taken` says whether the
    /// holder would get something that a grant set's suspension took.
    pub(crate) fn suspension_under_previous_rules(
        &self,
        identity_provider: &IdentityProviderRecord,
        claims: &[ProviderClaim],
        source: Option<&SpiffeId>,
        is_taken: impl Fn(&GrantSetName) -> bool,
    ) -> Option<Subject> {
        let mut all = self
            .suspensions_under_previous_rules(identity_provider, claims, source)
            .into_iter();
        all.find(|subject| match subject {
            Subject::GrantSet(set) => is_taken(set),
            _ => true,
        })
    }

    /// All suspensions that covered a token's holder under the provider's previous rules, whatever
    /// access the holder would get.
    pub(crate) fn suspensions_under_previous_rules(
        &self,
        identity_provider: &IdentityProviderRecord,
        claims: &[ProviderClaim],
        source: Option<&SpiffeId>,
    ) -> Vec<Subject> {
        if self.tables.suspensions.is_empty() {
            return Vec::new();
        }
        let of_rules = |(spec, until)| {
            let subjects = self.subjects_by_rules(spec, claims, source).into_iter();
            subjects
                .filter(move |subject| self.suspended_since(subject).is_some_and(|at| at < until))
        };
        self.other_rules(identity_provider)
            .flat_map(of_rules)
            .collect()
    }

    /// All present and previous rules for the same issuer, each with the revision before which a
    /// suspension must have begun for them to matter. A provider whose rules are older than a
    /// suspension is not affected by the names that other rules give.
    fn other_rules<'a>(
        &'a self,
        identity_provider: &'a IdentityProviderRecord,
    ) -> impl Iterator<Item = (&'a IdentityProviderSpec, Revision)> {
        let changed_at = identity_provider.changed_at;
        let present = self
            .identity_providers()
            .map(move |provider| (&provider.spec, changed_at));
        let previous = self.tables.previous_identity_providers.values();
        let previous =
            previous.map(move |provider| (&provider.spec, provider.changed_at.min(changed_at)));
        let all = present.chain(previous);
        all.filter(|(spec, _)| {
            spec.issuer == identity_provider.spec.issuer && !spec.has_operators()
        })
    }

    /// The subjects whose suspension covers a token under these rules, other than through `source`.
    fn subjects_by_rules(
        &self,
        spec: &IdentityProviderSpec,
        claims: &[ProviderClaim],
        source: Option<&SpiffeId>,
    ) -> Vec<Subject> {
        let mut subjects = Vec::new();
        if let Some(rule) = spec.rule_for(claims)
            && let Ok(id) = rule.agent_of(claims)
        {
            let template = rule.like.as_ref().filter(|_| self.agent(&id).is_none());
            let agents = template
                .into_iter()
                .chain([&id])
                .filter(|id| Some(*id) != source);
            subjects.extend(agents.flat_map(|id| self.suspensions_of_agent(id)));
        }
        if let Some((rule, people)) = spec.people_rule_for(claims) {
            subjects.extend(rule.agent_of(claims).map(Subject::Agent));
            subjects.push(Subject::GrantSet(people.grant_set.clone()));
            subjects.extend(
                self.tenant_in(spec, claims)
                    .ok()
                    .flatten()
                    .map(Subject::Owner),
            );
        }
        subjects
    }

    /// The suspensions of the templates, other than `own`, from which previous rules would have
    /// registered an agent.
    pub(crate) fn suspensions_of_previous_templates(
        &self,
        id: &SpiffeId,
        own: Option<&SpiffeId>,
    ) -> Vec<Subject> {
        let mut all = Vec::new();
        for previous in self.tables.previous_identity_providers.values() {
            let rules = previous.spec.rules.iter().filter(|rule| rule.may_name(id));
            let templates = rules
                .filter_map(|rule| rule.like.as_ref().filter(|template| Some(*template) != own));
            let subjects = templates.flat_map(|template| self.suspensions_of_agent(template));
            let is_older = |it: &Subject| self.suspended_since(it) < Some(previous.changed_at);
            all.extend(subjects.filter(is_older));
        }
        all
    }

    /// The suspensions that may cover a token under these rules, each with the revision at which it
    /// began.
    pub(crate) fn suspensions_named_by<'a>(
        &'a self,
        spec: &'a IdentityProviderSpec,
    ) -> impl Iterator<Item = (&'a Subject, Revision)> {
        let suspensions = self.tables.suspensions.iter();
        let named = suspensions.filter(|(subject, _)| self.may_lead_to(spec, subject));
        named.map(|(subject, record)| (subject, record.since))
    }

    /// Whether suspending a subject may cover a token under these rules. It errs towards `true`, so
    /// that it need not walk the agents of an owner or a grant set.
    pub(crate) fn may_lead_to(&self, spec: &IdentityProviderSpec, subject: &Subject) -> bool {
        let mut rules = spec.rules.iter().filter(|rule| rule.operators.is_none());
        rules.any(|rule| match (subject, rule.people.as_deref()) {
            (Subject::Agent(id), Some(_)) => rule.may_name(id),
            (Subject::Agent(id), None) => {
                rule.like.as_ref() == Some(id) || self.derived_from(id) > 0 || rule.may_name(id)
            }
            (Subject::Owner(_), None) => true,
            (Subject::Owner(name), Some(_)) => !spec.tenant.is_empty() && self.is_tenant(name),
            (Subject::GrantSet(set), None) => !set.is_reserved(),
            (Subject::GrantSet(set), Some(people)) => people.grant_set == *set,
            _ => false,
        })
    }
}
