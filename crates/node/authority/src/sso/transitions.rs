//! Operator single sign-on (SSO), and sharing grant sets with teams.

use std::sync::Arc;

use chancery_credential::{GrantSetName, InstanceNumber, OwnerName};

use crate::access::evidence::Evidence;
use crate::bounds::MAX_OPERATORS;
use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::identity_provider::{IdentityProviderSpec, ProviderTokenRecord};
use crate::principal::operator::{MAX_OPERATOR_OWNERS, OperatorRecord, OperatorSpec};
use crate::principal::owner_and_grant_set::GrantSetRecord;
use crate::sso::{SignIn, SignedIn, may_be_one_account};
use crate::state::key_holders::Holder;
use crate::state::lists::sorted;
use crate::state::row::{Row, RowKey};
use crate::transition::Transition;

impl Transition<'_> {
    /// Registers an operator until the sign-in ends. A person is signed in on one machine: signing
    /// in again replaces the previous key.
    pub(crate) fn sign_in(&mut self, sign_in: &SignIn) -> Result<Answer, Rejection> {
        let (Actor::IdentityProvider(identity_provider), Evidence::ProviderToken(token)) =
            (self.actor, self.evidence)
        else {
            return Err(Rejection::new(Reason::IdentityProviderUnknown, self.actor));
        };
        let record = self.state.identity_provider(identity_provider).cloned();
        let record = record
            .ok_or_else(|| Rejection::new(Reason::IdentityProviderUnknown, identity_provider))?;
        if record.changed_at != sign_in.identity_provider_changed_at {
            return Err(Rejection::new(
                Reason::IdentityProviderChanged,
                identity_provider,
            ));
        }
        sign_in.check()?;
        let terms = record.spec.sign_in_terms(&sign_in.claims)?;
        let terms =
            terms.ok_or_else(|| Rejection::new(Reason::ProviderNoRule, identity_provider))?;
        let name = &terms.name;
        if *name != sign_in.name {
            return Err(Rejection::new(
                Reason::SignInName,
                "the node that received the request derived a different name",
            ));
        }
        if self.state.provider_token(token).is_some() {
            return Err(Rejection::new(Reason::SignInTokenUsed, name));
        }
        let own = Holder::Operator(name.clone());
        let previous = self.state.operator(name).cloned();
        if let Some(previous) = &previous {
            let is_same = previous.signed_in.as_ref().is_some_and(|signed_in| {
                signed_in.identity_provider == *identity_provider
                    && may_be_one_account(&signed_in.claims, &sign_in.claims)
            });
            if !is_same && !self.is_replaceable(&own) {
                return Err(Rejection::new(Reason::SignInNameTaken, name));
            }
        } else if self.state.operators().count() >= MAX_OPERATORS {
            return Err(Rejection::new(Reason::OperatorsFull, MAX_OPERATORS));
        }
        self.check_holder(&sign_in.key, Some(&own))?;
        // Nothing is rejected from here on.
        self.put(Row::ProviderToken(Arc::new(ProviderTokenRecord {
            token: *token,
            // No instance has the number of this revision.
            instance: InstanceNumber(self.revision.0),
            ends_ms: self.now.log_ms.saturating_add(sign_in.valid_ms),
            blocked: true,
        })));
        // Cancel the operator's unused approvals of held calls if the new session has less access
        // than the previous one. Also cancel them if the previous session has already ended,
        // because its roles are then unknown and cannot be compared.
        if (previous.as_ref()).is_none_or(|it| it.exceeds(terms.roles, &terms.owners)) {
            self.void_approvals_by(name);
        }
        if (previous.as_ref()).is_some_and(|it| it.exceeds(terms.roles, &terms.owners)) {
            self.void_secrets_of(name);
        }
        if let Some(previous) = previous {
            self.drop_operator(&previous);
        }
        let lasts_s = terms.lifetime_ms.min(sign_in.lasts_ms) / 1_000;
        self.keys_changed(&[sign_in.key]);
        self.put(Row::Operator(Arc::new(OperatorRecord {
            spec: OperatorSpec {
                name: name.clone(),
                roles: terms.roles,
                keys: vec![sign_in.key],
                expires_at: (self.now.wall_clock_ms() / 1_000).saturating_add(lasts_s),
                owners: terms.owners,
            },
            added_at: self.revision,
            asked_ms: self.asked_ms_to_record(),
            signed_in: Some(Box::new(SignedIn {
                identity_provider: identity_provider.clone(),
                claims: sign_in.claims.clone(),
            })),
        })));
        self.emit(Event::OperatorChanged(terms.name));
        Ok(Answer::Nothing)
    }

    /// Ends the actor's own sign-in.
    pub(crate) fn sign_out(&mut self) -> Result<Answer, Rejection> {
        if let (Actor::Person(_), Some(key)) = (self.actor, self.evidence.key()) {
            self.log_out(*key);
            return Ok(Answer::Nothing);
        }
        let record = match self.actor {
            Actor::Operator(name) => self.state.operator(name).cloned(),
            _ => None,
        };
        let record = record.filter(|record| record.signed_in.is_some());
        let record = record.ok_or_else(|| Rejection::new(Reason::NotSignedIn, self.actor))?;
        self.drop_operator(&record);
        Ok(Answer::Nothing)
    }

    /// Signs out the provider's operators whom the new `rules` no longer give the same access, or
    /// all of them if `rules` is `None`.
    pub(crate) fn end_sign_ins(
        &mut self,
        previous: &IdentityProviderSpec,
        rules: Option<&IdentityProviderSpec>,
    ) {
        let over = self.state.signed_out_by(&previous.name, rules);
        for operator in over.into_iter().cloned().collect::<Vec<_>>() {
            self.drop_operator(&operator);
        }
        // Under the provider's new rules, an operator may have lost the right to approve held
        // calls. That cannot be checked for an operator who is signed out, because their claims are
        // unknown. So cancel the unused approvals and enrolment secrets of all signed-out operators.
        if previous.has_operators() && rules != Some(previous) {
            self.void_approvals_of_absent_operators();
            // New keys alone take nothing away, and secrets are meant to outlast a session.
            let keeps_rules = |it: &IdentityProviderSpec| {
                it.extends(previous) && it.rules.starts_with(&previous.rules)
            };
            if !rules.is_some_and(keeps_rules) {
                self.void_secrets_of_absent_operators();
            }
        }
    }

    fn drop_operator(&mut self, operator: &OperatorRecord) {
        self.erase(RowKey::Operator(operator.name.clone()));
        self.emit(Event::OperatorChanged(operator.name.clone()));
        self.keys_changed(&operator.keys);
        self.emit(Event::AuthorizationLost);
    }

    /// Sets the owners whose teams may assign the grant set to their agents.
    pub(crate) fn share_grant_set(
        &mut self,
        name: &GrantSetName,
        owners: &[OwnerName],
    ) -> Result<Answer, Rejection> {
        let previous = self.state.grant_set(name).cloned();
        let previous = previous.ok_or_else(|| Rejection::new(Reason::GrantSetUnknown, name))?;
        self.check_not_outdated(previous.asked_ms, format_args!("grant set {name}"))?;
        self.check_owners(owners)?;
        self.put(Row::GrantSet(Arc::new(GrantSetRecord {
            shared_with: sorted(owners),
            changed_at: self.revision,
            asked_ms: self.asked_ms_to_record().max(previous.asked_ms),
            ..GrantSetRecord::clone(&previous)
        })));
        self.emit(Event::GrantSetChanged(name.clone()));
        Ok(Answer::Nothing)
    }

    pub(crate) fn check_owners(&self, owners: &[OwnerName]) -> Result<(), Rejection> {
        if owners.len() > MAX_OPERATOR_OWNERS {
            return Err(Rejection::new(Reason::TeamOwnersCount, owners.len()));
        }
        match owners.iter().find(|name| self.state.owner(name).is_none()) {
            Some(unknown) => Err(Rejection::new(Reason::OwnerUnknown, unknown)),
            None => Ok(()),
        }
    }
}
