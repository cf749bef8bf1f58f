//! Adding, replacing and removing identity providers.

use std::sync::Arc;

use chancery_credential::{PrincipalName, Subject};

use crate::bounds::MAX_PROVIDERS;
use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::identity_provider::rule::{People, ProviderClaim, ProviderRule};
use crate::identity_provider::{IdentityProviderRecord, IdentityProviderSpec};
use crate::state::row::{Row, RowKey};
use crate::transition::Transition;

impl Transition<'_> {
    /// Adds an identity provider or replaces its record. The instances of a rule that is changed or
    /// removed end.
    pub(crate) fn put_identity_provider(
        &mut self,
        spec: &IdentityProviderSpec,
    ) -> Result<Answer, Rejection> {
        spec.check()?;
        for rule in &spec.rules {
            if let Some(operators) = &rule.operators {
                self.check_owners(&operators.owners)?;
                continue;
            }
            self.check_domain(&rule.example()?)?;
            if let Some(like) = &rule.like
                && self.state.agent(like).is_none()
            {
                return Err(Rejection::new(Reason::AgentUnknown, like));
            }
            if let Some(People { grant_set, agents }) = rule.people.as_deref() {
                if self.state.grant_set(grant_set).is_none() {
                    return Err(Rejection::new(Reason::GrantSetUnknown, grant_set));
                }
                if let Some(unknown) = agents.iter().find(|id| self.state.agent(id).is_none()) {
                    return Err(Rejection::new(Reason::AgentUnknown, unknown));
                }
            }
        }
        self.check_people(spec)?;
        self.state.check_same_account_claim(spec)?;
        if !spec.tenant.is_empty() && !spec.tenant.contains('{') {
            let hint = |it: Rejection| {
                Rejection::new(
                    it.reason(),
                    format!(
                        "`{0}` is not a registered tenant (to read a claim, write `{{{0}}}`)",
                        spec.tenant
                    ),
                )
            };
            self.state.tenant_in(spec, &[]).map_err(hint)?;
        }
        let is_same = |other: &&Arc<IdentityProviderRecord>| {
            other.spec.name != spec.name
                && other.spec.issuer == spec.issuer
                && other.spec.audience == spec.audience
        };
        if let Some(other) = self.state.identity_providers().find(is_same) {
            let why = format!(
                "identity provider {} already has the same issuer and audience",
                other.spec.name
            );
            return Err(Rejection::new(Reason::IdentityProviderInvalid, why));
        }
        let name = &spec.name;
        let mut asked_ms = self.asked_ms_to_record();
        if let Some(previous) = self.state.identity_provider(name).cloned() {
            self.check_not_outdated(previous.asked_ms, format_args!("platform {name}"))?;
            asked_ms = asked_ms.max(previous.asked_ms);
            if previous.spec.has_operators() != spec.has_operators() {
                let why = "an existing provider cannot be converted to or from operator SSO (remove it \
                     first)";
                return Err(Rejection::new(Reason::IdentityProviderInvalid, why));
            }
            self.end_sign_ins(&previous.spec, Some(spec));
            self.keep_rules(&previous.spec, Some(spec));
            self.revoke_renamed_people(&previous.spec, Some(spec));
            self.revoke_disallowed_runs(&previous.spec, spec);
            self.end_instances_of_rules(&previous.spec, Some(spec));
        } else if self.state.identity_providers().count() >= MAX_PROVIDERS {
            return Err(Rejection::new(Reason::IdentityProvidersFull, MAX_PROVIDERS));
        }
        self.put(Row::IdentityProvider(Arc::new(IdentityProviderRecord {
            spec: spec.clone(),
            changed_at: self.revision,
            asked_ms,
        })));
        self.emit(Event::IdentityProvidersChanged);
        Ok(Answer::Nothing)
    }

    /// Revokes people's tokens if a change to their identity provider may give them another name or
    /// tenant. Otherwise, suspending the new name or tenant would miss the tokens that carry the
    /// old one. All tokens of the affected rules' grant sets are revoked.
    fn revoke_renamed_people(
        &mut self,
        before: &IdentityProviderSpec,
        next: Option<&IdentityProviderSpec>,
    ) {
        fn of_people(spec: &IdentityProviderSpec) -> Vec<(&[ProviderClaim], &str)> {
            let rules = spec.rules.iter().filter(|rule| rule.people.is_some());
            rules.map(|rule| (&*rule.claims, &*rule.agent)).collect()
        }
        let next = next.filter(|it| it.issuer == before.issuer && it.tenant == before.tenant);
        let next = next.map(of_people).unwrap_or_default();
        if next.starts_with(&of_people(before)) {
            return;
        }
        for rule in &before.rules {
            let keeps_names = !next.is_empty() && next.iter().all(|(_, name)| *name == rule.agent);
            if let Some(people) = rule.people.as_ref().filter(|_| !keeps_names) {
                self.revoke_tokens_of(Subject::GrantSet(people.grant_set.clone()));
            }
        }
    }

    /// Rejects rules that could give two people the same id, which would make suspensions and logs
    /// ambiguous.
    fn check_people(&self, spec: &IdentityProviderSpec) -> Result<(), Rejection> {
        let others = self
            .state
            .identity_providers()
            .filter(|other| other.spec.name != spec.name);
        let others =
            others.flat_map(|other| other.spec.rules.iter().map(|rule| (&other.spec.name, rule)));
        // Identical id patterns within one provider identify the same person.
        let own = spec.rules.iter().map(|rule| (&spec.name, rule));
        let others: Vec<_> = others.chain(own).collect();
        for rule in &spec.rules {
            let is_shared = |(identity_provider, other): &&(&PrincipalName, &ProviderRule)| {
                rule.may_share_names(other)
                    && (**identity_provider != spec.name || rule.agent != other.agent)
            };
            if let Some((identity_provider, other)) = others.iter().find(is_shared) {
                let why = format!(
                    "the pattern `{}` and the pattern `{}` of identity provider {identity_provider} could \
                     give two people the same name",
                    rule.agent, other.agent
                );
                return Err(Rejection::new(Reason::ProviderRule, why));
            }
        }
        Ok(())
    }

    /// Removes an identity provider, and ends the instances that enrolled with its tokens.
    pub(crate) fn remove_identity_provider(
        &mut self,
        name: &PrincipalName,
    ) -> Result<Answer, Rejection> {
        let Some(previous) = self.state.identity_provider(name).cloned() else {
            return Err(Rejection::new(Reason::IdentityProviderUnknown, name));
        };
        self.keep_rules(&previous.spec, None);
        self.revoke_renamed_people(&previous.spec, None);
        self.end_instances_of_rules(&previous.spec, None);
        self.erase(RowKey::IdentityProvider(name.clone()));
        self.end_sign_ins(&previous.spec, None);
        self.emit(Event::IdentityProvidersChanged);
        Ok(Answer::Nothing)
    }
}
