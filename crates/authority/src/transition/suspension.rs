//! Suspending and resuming subjects, and revoking their tokens.

use chancery_credential::{InstanceNumber, Revision, SpiffeId, Subject};

use super::Transition;
use crate::bounds::SUSPENSIONS_DROP_SINCE;
use crate::event::{Answer, Event};
use crate::instance::INSTANCES_SINCE;
use crate::record::SuspensionRecord;
use crate::rejection::{Reason, Rejection};
use crate::row::{Row, RowKey};

impl Transition<'_> {
    /// Suspending a suspended subject revokes its tokens again, and keeps the revision of the first
    /// suspension.
    ///
    /// A name that is not registered can be suspended too, since its registration may be on its
    /// way; what is registered under it is then suspended. Cluster version 1 rejects that.
    pub(super) fn suspend(&mut self, subject: &Subject) -> Result<Answer, Rejection> {
        match subject {
            Subject::Agent(id) if self.state.version() > 1 => self.check_domain(id)?,
            _ if self.state.version() > 1 => {}
            _ => self.check_subject(subject)?,
        }
        if let Some(number) = self.instance_of(subject)
            && self.state.instance(number).is_none()
            && !self.is_older_grant_set(subject)
        {
            // Its number is never used again, so there is nothing to keep from minting. Tokens that
            // it minted at the end of its life may be left.
            if number.0 > self.revision.0 {
                return Err(Rejection::new(Reason::InstanceUnknown, number));
            }
            self.revoke_tokens_of(subject.clone());
            self.bar_token_of_former(number);
            return Ok(Answer::Nothing);
        }
        let former = self.state.suspension(subject).copied();
        let mut record = SuspensionRecord {
            since: self.revision,
            asked_ms: self.asked_ms_to_record(),
        };
        if let Some(former) = former {
            record.since = former.since;
            record.asked_ms = record.asked_ms.max(former.asked_ms);
        }
        self.put(Row::Suspension(subject.clone(), record));
        if former.is_none() {
            self.subject_changed(subject);
        }
        self.revoke_tokens_of(subject.clone());
        if let (Subject::Agent(id), Some(former)) = (subject, former) {
            self.drop_enrolments_of(id, |made_at| made_at > former.since);
        }
        self.emit(Event::StandingLost);
        Ok(Answer::Nothing)
    }

    /// Whoever has copied a secret could otherwise use it once the agent is resumed. The secrets from
    /// before a suspension stay until then, so that their processes are told of the suspension.
    fn drop_enrolments_of(&mut self, agent: &SpiffeId, is_void: impl Fn(Revision) -> bool) {
        if self.state.version() < SUSPENSIONS_DROP_SINCE {
            return;
        }
        let tables = &self.state.tables;
        let secrets: Vec<_> = (tables.enrolments_of(agent))
            .filter(|secret| (tables.enrolments.get(secret)).is_some_and(|it| is_void(it.made_at)))
            .collect();
        for secret in secrets {
            self.erase(RowKey::Enrolment(secret));
        }
    }

    /// Revoked tokens stay revoked, because the watermark stays. A removed agent can be resumed,
    /// because its suspension outlives it.
    pub(super) fn resume(&mut self, subject: &Subject) -> Result<Answer, Rejection> {
        if let Subject::Agent(id) = subject {
            self.end_slowing(id);
            self.end_idleness(id);
        }
        if let Some(record) = self.state.suspension(subject).copied() {
            self.check_not_outdated(record.asked_ms, subject)?;
            if let Subject::Agent(id) = subject {
                self.drop_enrolments_of(id, |made_at| made_at < record.since);
            }
            self.erase(RowKey::Suspension(subject.clone()));
            self.subject_changed(subject);
            self.forget_run(subject);
        } else {
            self.check_subject(subject)?;
        }
        Ok(Answer::MayMintAnew(self.may_mint(subject)))
    }

    /// The next run of an instance that is resumed is believed: it may be suspended because of the
    /// last one. A run that alone may use its key still may.
    fn forget_run(&mut self, subject: &Subject) {
        let number = self.instance_of(subject);
        let instance = number.and_then(|number| self.state.present_instance(number).cloned());
        if let Some(instance) =
            instance.filter(|it| (it.run.as_ref()).is_some_and(|run| run.exclusive.is_none()))
        {
            self.put_run(&instance, None);
        }
    }

    pub(super) fn revoke_tokens(&mut self, subject: &Subject) -> Result<Answer, Rejection> {
        self.check_subject(subject)?;
        self.revoke_tokens_of(subject.clone());
        Ok(Answer::MayMintAnew(self.may_mint(subject)))
    }

    fn check_subject(&self, subject: &Subject) -> Result<(), Rejection> {
        let (known, reason) = match subject {
            Subject::Agent(id) => (
                self.state.agent(id).is_some() || self.state.is_person(id),
                Reason::AgentUnknown,
            ),
            Subject::Owner(name) => (self.state.owner(name).is_some(), Reason::OwnerUnknown),
            Subject::GrantSet(name) => match self.instance_of(subject) {
                Some(number) => (
                    self.state.present_instance(number).is_some(),
                    Reason::InstanceUnknown,
                ),
                None => (
                    self.state.grant_set(name).is_some(),
                    Reason::GrantSetUnknown,
                ),
            },
            Subject::Everything => return Ok(()),
        };
        if known {
            Ok(())
        } else {
            Err(Rejection::new(reason, name_of(subject)))
        }
    }

    /// Whether the subject is a grant set that was named like an instance before there were any.
    fn is_older_grant_set(&self, subject: &Subject) -> bool {
        let Subject::GrantSet(name) = subject else {
            return false;
        };
        self.state.version() > INSTANCES_SINCE && self.state.grant_set(name).is_some()
    }

    /// The instance that the subject stands for.
    fn instance_of(&self, subject: &Subject) -> Option<InstanceNumber> {
        match subject {
            Subject::GrantSet(name) if self.state.version() >= INSTANCES_SINCE => {
                InstanceNumber::from_set_name(name)
            }
            _ => None,
        }
    }

    /// Whether neither the subject nor anything that covers it is suspended.
    fn may_mint(&self, subject: &Subject) -> bool {
        let suspended = match subject {
            Subject::Agent(id) => self.state.is_agent_suspended(id),
            other => {
                let instance = self.instance_of(other);
                let instance = instance.and_then(|number| self.state.present_instance(number));
                self.state.is_suspended(other)
                    || instance.is_some_and(|it| self.state.is_agent_suspended(&it.agent))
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
