//! Owners, grant sets, operators and services.

use std::sync::Arc;

use chancery_credential::{Grant, GrantSetName, OwnerName, PrincipalName, Revision, Subject};

use crate::agent::covers;
use crate::bounds::MAX_OPERATORS;
use crate::command::Command;
use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::principal::operator::{OperatorChange, OperatorRecord, OperatorSpec};
use crate::principal::owner_and_grant_set::{GrantSetRecord, OwnerRecord};
use crate::principal::service::{ServiceChange, ServiceRecord, ServiceSpec};
use crate::state::key_holders::Holder;
use crate::state::lists::sorted;
use crate::state::row::{Row, RowKey};
use crate::transition::{Transition, check_description, check_grants};

impl Transition<'_> {
    pub(crate) fn add_owner(
        &mut self,
        name: &OwnerName,
        description: &str,
        is_tenant: bool,
    ) -> Result<Answer, Rejection> {
        check_description(description)?;
        if self.state.owner(name).is_some() {
            return Err(Rejection::new(Reason::OwnerExists, name));
        }
        self.put(Row::Owner(Arc::new(OwnerRecord {
            name: name.clone(),
            description: description.into(),
            is_tenant,
            added_at: self.revision,
        })));
        self.emit(Event::OwnerChanged(name.clone()));
        Ok(Answer::Nothing)
    }

    /// Creates a grant set or replaces its grants. If a previous grant is not covered by a single
    /// new one, revokes all tokens minted under the set, unless `keep_tokens` is set.
    pub(crate) fn put_grant_set(
        &mut self,
        name: &GrantSetName,
        grants: &[Grant],
        keep_tokens: bool,
    ) -> Result<Answer, Rejection> {
        check_grants(grants)?;
        if name.is_reserved() {
            return Err(Rejection::new(Reason::NameReserved, name));
        }
        if (name.connection_name()).is_some_and(|it| self.state.connection(it).is_some()) {
            return Err(Rejection::new(Reason::ConnectionSetName, name));
        }
        let previous = self.state.grant_set(name).cloned();
        let mut asked_ms = self.asked_ms_to_record();
        if let Some(previous) = &previous {
            self.check_not_outdated(previous.asked_ms, format_args!("grant set {name}"))?;
            asked_ms = asked_ms.max(previous.asked_ms);
        }
        self.link_audiences(name, grants);
        let narrowed = (previous.as_ref())
            .is_some_and(|previous| !covers(grants, &previous.grants, &self.state));
        self.put(Row::GrantSet(Arc::new(GrantSetRecord {
            name: name.clone(),
            grants: grants.into(),
            changed_at: self.revision,
            asked_ms,
            shared_with: previous
                .map_or_else(Box::default, |previous| previous.shared_with.clone()),
        })));
        self.emit(Event::GrantSetChanged(name.clone()));
        let revokes = narrowed && !keep_tokens;
        if revokes {
            self.revoke_tokens_of(Subject::GrantSet(name.clone()));
            self.emit(Event::OnlyGrantsNarrowed);
        }
        Ok(Answer::TokensRevoked(revokes))
    }

    /// Removes a grant set that no agent refers to, and revokes the tokens minted under it, which
    /// former members may still hold.
    pub(crate) fn remove_grant_set(&mut self, name: &GrantSetName) -> Result<Answer, Rejection> {
        if self.state.grant_set(name).is_none() {
            return Err(Rejection::new(Reason::GrantSetUnknown, name));
        }
        if self.state.agents_under(name) > 0 {
            return Err(Rejection::new(Reason::GrantSetInUse, name));
        }
        self.link_audiences(name, &[]);
        self.erase(RowKey::GrantSet(name.clone()));
        self.emit(Event::GrantSetChanged(name.clone()));
        self.revoke_tokens_of(Subject::GrantSet(name.clone()));
        Ok(Answer::Nothing)
    }

    pub(crate) fn add_operator(&mut self, spec: &OperatorSpec) -> Result<Answer, Rejection> {
        let own = Holder::Operator(spec.name.clone());
        if self.state.operator(&spec.name).is_some() && !self.is_replaceable(&own) {
            return Err(Rejection::new(Reason::OperatorExists, &spec.name));
        }
        let count = self.state.operators().count();
        if count >= MAX_OPERATORS {
            return Err(Rejection::new(Reason::OperatorsFull, count));
        }
        self.check_operator(spec, None)?;
        self.expire(&own);
        self.put_operator(spec);
        Ok(Answer::Nothing)
    }

    pub(crate) fn put_operator(&mut self, spec: &OperatorSpec) {
        let added_at = self.revision;
        self.put_operator_since(spec, added_at, self.asked_ms_to_record());
    }

    fn put_operator_since(&mut self, spec: &OperatorSpec, added_at: Revision, asked_ms: u64) {
        let spec = OperatorSpec {
            keys: sorted(&spec.keys).into(),
            owners: sorted(&spec.owners).into(),
            ..spec.clone()
        };
        self.keys_changed(&spec.keys);
        let name = spec.name.clone();
        self.put(Row::Operator(Arc::new(OperatorRecord {
            spec,
            added_at,
            asked_ms,
            signed_in: None,
        })));
        self.emit(Event::OperatorChanged(name));
    }

    pub(crate) fn update_operator(&mut self, change: &OperatorChange) -> Result<Answer, Rejection> {
        let name = &change.name;
        let unknown = || Rejection::new(Reason::OperatorUnknown, name);
        let previous = self.state.operator(name).cloned().ok_or_else(unknown)?;
        // The operator could otherwise block its own restriction with future-dated requests.
        let is_protected = self.state.has_two_person_approval()
            && (self.state).is_removal(self.actor, &Command::UpdateOperator(change.clone()));
        if !is_protected {
            self.check_not_outdated(previous.asked_ms, format_args!("operator {name}"))?;
        }
        if previous.signed_in.is_some() {
            return Err(Rejection::new(Reason::OperatorSignedIn, name));
        }
        let spec = change.applied_to(&previous)?;
        self.check_operator(&spec, Some(&Holder::Operator(name.clone())))?;
        if !spec.is_permanent_admin() {
            self.must_leave_an_admin(name)?;
        }
        let asked_ms = self.asked_ms_to_record().max(previous.asked_ms);
        let expires_sooner = spec.expires_at != 0
            && (previous.expires_at == 0 || spec.expires_at < previous.expires_at);
        if previous.exceeds(spec.roles, &spec.owners)
            || expires_sooner
            || !change.keys.removed.is_empty()
        {
            self.void_approvals_by(name);
            self.void_secrets_of(name);
        }
        self.keys_changed(&change.keys.removed);
        self.put_operator_since(&spec, previous.added_at, asked_ms);
        self.emit(Event::AuthorizationLost);
        Ok(Answer::Nothing)
    }

    /// Checks that another admin is left with no expiry date. Without one, nobody could add admins
    /// once the others have expired. Where commands await approval, two have to be left.
    fn must_leave_an_admin(&self, without: &PrincipalName) -> Result<(), Rejection> {
        let (least, reason) = match self.state.has_two_person_approval() {
            true => (2, Reason::LastApprovers),
            false => (1, Reason::LastKeeper),
        };
        let others = self.state.permanent_admins();
        match others.filter(|other| other.name != *without).count() >= least {
            true => Ok(()),
            false => Err(Rejection::new(reason, without)),
        }
    }

    /// Removes an operator, and ends their interactive runs, their unused enrolment secrets and their
    /// unused approvals of held calls. All of these can outlast an operator's registration or SSO
    /// session, so this also works for an operator who has no record any more.
    pub(crate) fn remove_operator(&mut self, name: &PrincipalName) -> Result<Answer, Rejection> {
        let actor = Actor::Operator(name.clone());
        let Some(record) = self.state.operator(name).cloned() else {
            let mut calls = self.state.tables.held_calls.values();
            let has_answered = calls.any(|it| it.answered_by.as_ref() == Some(&actor));
            let has_runs = self.state.tables.rows_of(&actor).next().is_some();
            if !has_answered && !has_runs && !self.state.has_secrets_by(name) {
                return Err(Rejection::new(Reason::OperatorUnknown, name));
            }
            self.end_runs_of(&actor);
            self.void_approvals_by(name);
            self.void_secrets_of(name);
            return Ok(Answer::Nothing);
        };
        self.must_leave_an_admin(name)?;
        self.end_runs_of(&actor);
        self.void_approvals_by(name);
        self.void_secrets_of(name);
        self.erase(RowKey::Operator(name.clone()));
        self.emit(Event::OperatorChanged(name.clone()));
        self.keys_changed(&record.keys);
        self.emit(Event::AuthorizationLost);
        Ok(Answer::Nothing)
    }

    pub(crate) fn add_service(&mut self, spec: &ServiceSpec) -> Result<Answer, Rejection> {
        self.check_not_gateway(&spec.name)?;
        if self.state.service(&spec.name).is_some() {
            return Err(Rejection::new(Reason::ServiceExists, &spec.name));
        }
        self.check_service(spec, None)?;
        self.put_service(spec, self.revision, self.asked_ms_to_record());
        Ok(Answer::Nothing)
    }

    fn put_service(&mut self, spec: &ServiceSpec, added_at: Revision, asked_ms: u64) {
        let spec = ServiceSpec {
            name: spec.name.clone(),
            audiences: sorted(&spec.audiences).into(),
            keys: sorted(&spec.keys).into(),
            introspection: spec.introspection,
        };
        self.keys_changed(&spec.keys);
        let name = spec.name.clone();
        self.put(Row::Service(Arc::new(ServiceRecord {
            spec,
            added_at,
            asked_ms,
            gateway: None,
        })));
        self.emit(Event::ServiceChanged(name));
    }

    pub(crate) fn update_service(&mut self, change: &ServiceChange) -> Result<Answer, Rejection> {
        let name = &change.name;
        self.check_not_gateway(name)?;
        let unknown = || Rejection::new(Reason::ServiceUnknown, name);
        let previous = self.state.service(name).cloned().ok_or_else(unknown)?;
        self.check_not_outdated(previous.asked_ms, format_args!("service {name}"))?;
        let spec = change.applied_to(&previous)?;
        self.check_service(&spec, Some(&Holder::Service(name.clone())))?;
        let asked_ms = self.asked_ms_to_record().max(previous.asked_ms);
        self.keys_changed(&change.keys.removed);
        self.put_service(&spec, previous.added_at, asked_ms);
        self.emit(Event::AuthorizationLost);
        Ok(Answer::Nothing)
    }

    pub(crate) fn remove_service(&mut self, name: &PrincipalName) -> Result<Answer, Rejection> {
        self.check_not_gateway(name)?;
        let unknown = || Rejection::new(Reason::ServiceUnknown, name);
        let record = self.state.service(name).cloned().ok_or_else(unknown)?;
        self.erase(RowKey::Service(name.clone()));
        self.emit(Event::ServiceChanged(name.clone()));
        self.keys_changed(&record.keys);
        self.emit(Event::AuthorizationLost);
        Ok(Answer::Nothing)
    }
}
