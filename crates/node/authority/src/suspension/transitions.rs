//! Suspending and resuming subjects, and revoking their tokens.

use std::collections::BTreeSet;

use chancery_credential::{Revision, Subject, TemplateHash, TypedSubject};

use crate::bounds::MAX_SUSPENDED_BY;
use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::state::row::{Row, RowKey};
use crate::suspension::link::Linked;
use crate::suspension::{SuspendedBy, SuspensionRecord};
use crate::transition::Transition;

impl Transition<'_> {
    /// Suspends a subject and revokes its tokens. If it is already suspended, its tokens are
    /// revoked again and the first suspension's revision is kept.
    ///
    /// A name that is not registered can be suspended too, since its registration may be on its
    /// way; what is registered under it is then suspended.
    pub(crate) fn suspend(&mut self, subject: &Subject) -> Result<Answer, Rejection> {
        if let Subject::Agent(id) = subject {
            self.check_domain(id)?;
        }
        if let Some(number) = self.state.instance_of(subject)
            && self.state.instance(number).is_none()
            && !self.is_older_grant_set(subject)
        {
            // The instance is gone and its number is never reused, so no suspension is needed. Its
            // last tokens may still be valid, so revoke them.
            if number.0 > self.revision.0 {
                return Err(Rejection::new(Reason::InstanceUnknown, number));
            }
            self.revoke_tokens_of(subject.clone());
            self.block_provider_token_of_removed(number);
            return Ok(Answer::Nothing);
        }
        for subject in self.with_siblings(subject) {
            self.put_suspension(&subject);
        }
        self.emit(Event::AuthorizationLost);
        Ok(Answer::Nothing)
    }

    fn put_suspension(&mut self, subject: &Subject) {
        let previous = self.state.suspension(subject).cloned();
        let previous_since = previous.as_ref().map(|previous| previous.since);
        let mut record = previous.unwrap_or(SuspensionRecord {
            since: self.revision,
            asked_ms: 0,
            by: Vec::new(),
        });
        record.asked_ms = record.asked_ms.max(self.asked_ms_to_record());
        record.by.retain(|by| by.actor != *self.actor);
        record.by.push(SuspendedBy {
            actor: self.actor.clone(),
            reason: self.reason.to_owned(),
        });
        record
            .by
            .drain(..record.by.len().saturating_sub(MAX_SUSPENDED_BY));
        self.put(Row::Suspension(subject.clone(), record));
        if previous_since.is_none() {
            self.subject_changed(subject);
        }
        if let Some(identity) = self.state.identity_of(subject) {
            self.link(subject.clone(), Linked::Workload(identity));
        }
        self.revoke_all_under(subject);
        if let Some(since) = previous_since {
            self.drop_enrolments(subject, |made_at| made_at > since);
        }
    }

    /// Suspends `to` by copying the suspension of `from`, including who requested it. Does nothing
    /// if `to` is already suspended or `from` is not.
    pub(crate) fn extend_suspension(&mut self, from: &Subject, to: &Subject) {
        let record = self.state.suspension(from).cloned();
        if let Some(mut record) = record.filter(|_| !self.state.is_suspended(to)) {
            record.since = self.revision;
            self.put(Row::Suspension(to.clone(), record));
            self.subject_changed(to);
            self.revoke_all_under(to);
            self.emit(Event::AuthorizationLost);
        }
    }

    /// Returns `subject` and the subjects that are suspended together with it. For an instance,
    /// these are its agent's other instances in the same pod or job. For a person, they are the
    /// person's other names.
    fn with_siblings(&self, subject: &Subject) -> Vec<Subject> {
        let state = &*self.state;
        let instance = (state.instance_of(subject)).and_then(|number| state.instance(number));
        let siblings = instance.into_iter().flat_map(|own| {
            let all = own
                .workload
                .iter()
                .flat_map(|workload| state.instances_in(workload));
            all.filter(|other| other.agent == own.agent && other.number != own.number)
        });
        let siblings = siblings.map(|instance| instance.number.subject());
        let names = match subject {
            Subject::Agent(id) => state.other_names(id),
            _ => BTreeSet::new(),
        };
        let names = names.into_iter().cloned().map(Subject::Agent);
        (std::iter::once(subject.clone())
            .chain(siblings)
            .chain(names))
        .collect()
    }

    /// Revokes the tokens that name the subject, those of agents created from it, and those that
    /// agents kept when they came under it.
    pub(crate) fn revoke_all_under(&mut self, subject: &Subject) {
        self.revoke_tokens_of(subject.clone());
        if let Subject::Agent(id) = subject
            && self.state.derived_from(id) > 0
        {
            self.revoke_tokens_of(TypedSubject::Template(TemplateHash::of(id)).encode());
        }
        self.revoke_kept_tokens(subject);
    }

    /// Drops enrolment secrets of the agents that a subject covers: an attacker who copied one
    /// could otherwise use it after the resumption. The secrets from before a suspension stay until
    /// then, so that their processes are told of the suspension.
    fn drop_enrolments(&mut self, subject: &Subject, is_void: impl Fn(Revision) -> bool) {
        let (state, tables) = (&*self.state, &self.state.tables);
        let covered: Vec<_> = match subject {
            Subject::Agent(id) if state.derived_from(id) == 0 => {
                let own = tables.enrolments_of(id);
                own.filter_map(|secret| state.enrolment(&secret)).collect()
            }
            Subject::GrantSet(_) => return,
            _ => (tables
                .enrolments
                .values()
                .filter(|enrolment| state.stops(subject, &enrolment.agent)))
            .collect(),
        };
        let void = covered
            .into_iter()
            .filter(|enrolment| is_void(enrolment.made_at));
        for secret in void.map(|enrolment| enrolment.secret).collect::<Vec<_>>() {
            self.erase(RowKey::Enrolment(secret));
        }
    }

    /// Ends a subject's suspension, and lifts an agent's throttles. Revoked tokens stay revoked. A
    /// removed agent can be resumed too, because its suspension outlives it.
    pub(crate) fn resume(&mut self, subject: &Subject) -> Result<Answer, Rejection> {
        let mut suspended = self.with_siblings(subject);
        suspended.retain(|subject| self.state.is_suspended(subject));
        let suspension = |subject| {
            self.state
                .suspension(subject)
                .map(|suspension| suspension.asked_ms)
        };
        match suspended.iter().filter_map(suspension).max() {
            Some(asked_ms) => self.check_not_outdated(asked_ms, subject),
            None => self.check_subject(subject),
        }?;
        if let Subject::Agent(id) = subject {
            self.lift_throttles(id);
            self.exempt_from_idle_suspension(id);
        }
        for subject in &suspended {
            let since = self.state.suspended_since(subject).unwrap_or_default();
            self.drop_enrolments(subject, |made_at| made_at < since);
            self.unlink_suspension(subject);
            self.erase(RowKey::Suspension(subject.clone()));
            self.subject_changed(subject);
            self.forget_run(subject);
            if let Some(person) = self.state.person_named_by(subject)
                && self.state.ends_dependants()
            {
                self.end_earlier_logins(person);
            }
        }
        Ok(Answer::MayMintAnew(self.may_mint(subject)))
    }

    /// Clears a resumed instance's last run, which may have caused the suspension, so that its next
    /// run is accepted. An exclusive run is kept.
    fn forget_run(&mut self, subject: &Subject) {
        let number = self.state.instance_of(subject);
        let instance = number.and_then(|number| self.state.current_instance(number).cloned());
        if let Some(instance) = instance
            .filter(|instance| (instance.run.as_ref()).is_some_and(|run| run.exclusive.is_none()))
        {
            self.put_run(&instance, None);
        }
    }

    pub(crate) fn revoke_tokens(&mut self, subject: &Subject) -> Result<Answer, Rejection> {
        self.check_subject(subject)?;
        self.revoke_all_under(subject);
        if let Subject::Agent(_) = subject {
            for name in self.with_siblings(subject).into_iter().skip(1) {
                self.revoke_tokens_of(name);
            }
        }
        Ok(Answer::MayMintAnew(self.may_mint(subject)))
    }

    fn check_subject(&self, subject: &Subject) -> Result<(), Rejection> {
        let state = &self.state;
        let (known, reason) = match state.decode_subject(subject) {
            TypedSubject::Agent(id) => (state.agent(&id).is_some(), Reason::AgentUnknown),
            TypedSubject::Instance(number) => (
                state.current_instance(number).is_some(),
                Reason::InstanceUnknown,
            ),
            TypedSubject::Owner(name) => (state.owner(&name).is_some(), Reason::OwnerUnknown),
            TypedSubject::GrantSet(name) => {
                (state.grant_set(&name).is_some(), Reason::GrantSetUnknown)
            }
            // Only changes of the template or the connection revoke these.
            TypedSubject::Template(_) | TypedSubject::Connection(_) => {
                (false, Reason::GrantSetUnknown)
            }
            TypedSubject::Person(_) | TypedSubject::Tenant(_) | TypedSubject::Everything => {
                return Ok(());
            }
        };
        if known {
            Ok(())
        } else {
            Err(Rejection::new(reason, name_of(subject)))
        }
    }

    /// Whether the subject is a real grant set with an instance-style name, created before such
    /// names were reserved.
    fn is_older_grant_set(&self, subject: &Subject) -> bool {
        let Subject::GrantSet(name) = subject else {
            return false;
        };
        self.state.grant_set(name).is_some()
    }

    /// Whether neither the subject nor anything that covers it is suspended.
    fn may_mint(&self, subject: &Subject) -> bool {
        let suspended = match subject {
            Subject::Agent(id) => self.state.is_agent_suspended(id),
            other => {
                let instance = self.state.instance_of(other);
                let instance = instance.and_then(|number| self.state.current_instance(number));
                self.state.is_suspended(other)
                    || instance
                        .is_some_and(|instance| self.state.is_agent_suspended(&instance.agent))
            }
        };
        !suspended && !self.state.is_suspended(&Subject::Everything)
    }

    fn subject_changed(&mut self, subject: &Subject) {
        self.emit(match subject {
            Subject::Agent(id) => Event::AgentChanged(id.clone()),
            Subject::Owner(name) => Event::OwnerChanged(name.clone()),
            Subject::GrantSet(name) => Event::GrantSetChanged(name.clone()),
            Subject::Everything => {
                Event::EverythingSuspended(self.state.is_suspended(&Subject::Everything))
            }
        });
    }
}

/// The subject's name without its kind, which the message says already.
fn name_of(subject: &Subject) -> &str {
    match subject {
        Subject::Agent(id) => id.as_str(),
        Subject::Owner(name) => name.as_str(),
        Subject::GrantSet(name) => name.as_str(),
        Subject::Everything => "everything",
    }
}
