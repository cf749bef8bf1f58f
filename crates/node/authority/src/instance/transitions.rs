//! Enrolling, renewing and removing instances of agents.

use std::sync::Arc;

use arcstr::ArcStr;
use chancery_credential::{InstanceNumber, KeyThumbprint, PrincipalName, Subject};

use crate::access::evidence::Evidence;
use crate::bounds::{LONGEST_ENROLMENT_MS, MAX_EXPIRED_PER_COMMAND, MAX_RENEWED_AT_ONCE};
use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::instance::{EnrolmentRecord, EnrolmentSpec, InstanceRecord, Run};
use crate::state::key_holders::Holder;
use crate::state::row::{Row, RowKey};
use crate::suspension::link::Linked;
use crate::transition::{Transition, check_description};

impl Transition<'_> {
    pub(crate) fn add_enrolment(&mut self, spec: &EnrolmentSpec) -> Result<Answer, Rejection> {
        spec.check()?;
        if self.state.agent(&spec.agent).is_none() {
            return Err(Rejection::new(Reason::AgentUnknown, &spec.agent));
        }
        if self.state.enrolment(&spec.secret).is_some() {
            return Err(Rejection::new(Reason::EnrolmentExists, &spec.agent));
        }
        if !spec.is_for_person() {
            self.check_without_person(&spec.agent)?;
        }
        let origin = spec
            .run
            .as_ref()
            .map(|run| self.start_run(&spec.agent, run))
            .transpose()?;
        let maker = match self.actor {
            Actor::Operator(name) if self.state.ends_dependants() => Some(name.clone()),
            _ => None,
        };
        // A secret outlasts an SSO session, but not a registration that an admin has limited.
        let operator = maker.as_ref().and_then(|name| self.state.operator(name));
        let operator = operator.filter(|it| it.signed_in.is_none() && it.expires_at != 0);
        let maker_ends_ms = operator.map_or(u64::MAX, |it| {
            self.now.log_time_of(it.expires_at.saturating_mul(1_000))
        });
        self.put(Row::Enrolment(Arc::new(EnrolmentRecord {
            secret: spec.secret,
            agent: spec.agent.clone(),
            made_at: self.revision,
            ends_ms: (self.now.log_ms.saturating_add(spec.valid_ms)).min(maker_ends_ms),
            lifetime_ms: spec.lifetime_ms,
            origin: origin.map(Box::new),
            maker,
        })));
        Ok(Answer::Nothing)
    }

    /// Ends an operator's unused enrolment secrets with one row, however many there are.
    pub(crate) fn void_secrets_of(&mut self, operator: &PrincipalName) {
        if self.state.has_secrets_by(operator) {
            let void = Linked::VoidSecrets(operator.clone(), self.revision);
            self.link_for(Subject::Everything, void, LONGEST_ENROLMENT_MS);
        }
    }

    /// Ends the unused enrolment secrets of every operator who has no record now.
    pub(crate) fn void_secrets_of_absent_operators(&mut self) {
        let secrets = self.state.tables.enrolments.values();
        let makers = secrets.filter_map(|secret| secret.maker.clone());
        let absent = makers.filter(|name| self.state.operator(name).is_none());
        for name in absent.collect::<std::collections::BTreeSet<_>>() {
            self.void_secrets_of(&name);
        }
    }

    /// Enrols a new instance with `key`, and consumes the actor's enrolment secret, which
    /// `authorize` has checked.
    pub(crate) fn enrol(
        &mut self,
        key: KeyThumbprint,
        description: &ArcStr,
    ) -> Result<Answer, Rejection> {
        let Evidence::EnrolmentSecret(secret) = self.evidence else {
            return Err(Rejection::new(Reason::EnrolmentUnknown, self.actor));
        };
        let Some(enrolment) = self.state.enrolment(secret).cloned() else {
            return Err(Rejection::new(Reason::EnrolmentUnknown, self.actor));
        };
        check_description(description)?;
        self.check_holder(&key, None)?;
        self.erase(RowKey::Enrolment(*secret));
        let number = InstanceNumber(self.revision.0);
        self.put_instance(InstanceRecord {
            number,
            agent: enrolment.agent.clone(),
            key,
            description: description.clone(),
            lifetime_ms: enrolment.lifetime_ms,
            ends_ms: self.now.log_ms.saturating_add(enrolment.lifetime_ms),
            provider_token: None,
            workload: None,
            run: None,
            origin: enrolment.origin.clone(),
            exposes: Box::default(),
            source: None,
        });
        self.expose_starter(number);
        Ok(Answer::Instance(number))
    }

    pub(crate) fn put_instance(&mut self, instance: InstanceRecord) {
        let (key, agent) = (instance.key, instance.agent.clone());
        self.put(Row::Instance(Arc::new(instance)));
        self.instance_changed(key, &agent);
    }

    /// Extends the expiry of instances. Those that no longer exist are skipped, and must enrol
    /// again.
    pub(crate) fn renew_instances(
        &mut self,
        numbers: &[InstanceNumber],
    ) -> Result<Answer, Rejection> {
        if numbers.is_empty() || numbers.len() > MAX_RENEWED_AT_ONCE {
            return Err(Rejection::new(Reason::InstancesCount, numbers.len()));
        }
        for number in numbers {
            let Some(instance) = self.state.current_instance(*number).cloned() else {
                continue;
            };
            let ends_ms = self.now.log_ms.saturating_add(instance.lifetime_ms);
            if ends_ms > instance.ends_ms && instance.person().is_none() {
                self.keys_changed(&[instance.key]);
                self.put(Row::Instance(Arc::new(InstanceRecord {
                    ends_ms,
                    ..InstanceRecord::clone(&instance)
                })));
            }
        }
        Ok(Answer::Nothing)
    }

    /// Records a new run with its request time, or suspends the instance if its key was copied. A
    /// process stores its run number before sending it and reuses it on retries, so only two
    /// different processes can name the same previous run.
    pub(crate) fn begin_run(
        &mut self,
        instance: InstanceNumber,
        previous: u64,
        run: Run,
    ) -> Result<Answer, Rejection> {
        let number = run.number;
        let known = self.state.current_instance(instance).cloned();
        let record = known.ok_or_else(|| Rejection::new(Reason::InstanceUnknown, instance))?;
        if let Some(last) = &record.run {
            if last.number == number {
                return Ok(Answer::Nothing);
            }
            // After an exclusive run, a different run cannot be a delayed request, so its time is
            // not checked.
            if last.exclusive.is_none() {
                self.check_not_outdated(last.asked_ms, instance)?;
            }
            if last.number != previous {
                self.suspend(&instance.subject())?;
                return Ok(Answer::KeyCopied(last.from));
            }
        }
        let asked_ms = self.asked_ms_to_record();
        self.put_run(&record, Some(Run { asked_ms, ..run }));
        Ok(Answer::Nothing)
    }

    pub(crate) fn put_run(&mut self, instance: &InstanceRecord, run: Option<Run>) {
        self.put(Row::Instance(Arc::new(InstanceRecord {
            run: run.map(Box::new),
            ..instance.clone()
        })));
        self.instance_changed(instance.key, &instance.agent);
    }

    /// Removes an instance and revokes its tokens. Unless the instance removed itself, its identity
    /// provider token is blocked from enrolling again.
    pub(crate) fn end_instance(&mut self, number: InstanceNumber) -> Result<Answer, Rejection> {
        let Some(instance) = self.state.current_instance(number).cloned() else {
            // A stop can be retried under a new request ID, so it must succeed a second time.
            let was_revoked = self.state.watermark(&number.subject()).is_some();
            if !(was_revoked && self.state.ends_dependants()) {
                return Err(Rejection::new(Reason::InstanceUnknown, number));
            }
            self.revoke_tokens_of(number.subject());
            return Ok(Answer::Nothing);
        };
        if !matches!(self.actor, Actor::Agent(_)) {
            self.block_provider_token(&instance);
            self.link_keys(&instance.agent, &[instance.key]);
        }
        self.remove_instance(&instance);
        Ok(Answer::Nothing)
    }

    /// Drops an instance and revokes its tokens.
    pub(crate) fn remove_instance(&mut self, instance: &InstanceRecord) {
        self.drop_instance(instance);
        self.revoke_tokens_of(instance.number.subject());
        self.emit(Event::AuthorizationLost);
    }

    /// Drops a batch of expired instances, enrolment secrets, provider tokens and links, earliest
    /// first. Revokes no tokens: an expired instance has exited, and its last tokens expire within
    /// minutes.
    pub(crate) fn expire_instances(&mut self) -> Answer {
        let ended = self.state.tables.ended_by_log_time(self.now.log_ms);
        let ended: Vec<RowKey> = ended.take(MAX_EXPIRED_PER_COMMAND).cloned().collect();
        for key in &ended {
            match key {
                RowKey::Instance(number) => {
                    if let Some(instance) = self.state.instance(*number).cloned() {
                        self.expire_instance(&instance);
                    }
                }
                other => self.erase(other.clone()),
            }
        }
        if !ended.is_empty() {
            self.emit(Event::AuthorizationLost);
        }
        Answer::Expired(u32::try_from(ended.len()).unwrap_or(u32::MAX))
    }

    /// Drops an expired instance. A suspended instance of a registered agent is extended instead,
    /// so that its process cannot escape the suspension by enrolling again.
    fn expire_instance(&mut self, instance: &Arc<InstanceRecord>) {
        let is_present = self.state.current_instance(instance.number).is_some();
        let is_suspended = self.state.is_suspended(&instance.number.subject());
        if is_present && is_suspended {
            self.put(Row::Instance(Arc::new(InstanceRecord {
                ends_ms: self.now.log_ms.saturating_add(instance.lifetime_ms),
                ..InstanceRecord::clone(instance)
            })));
        } else {
            self.drop_instance(instance);
        }
    }

    /// Drops the instance that `holder` names, to free its key. The caller has found it to be
    /// stale.
    pub(crate) fn drop_stale_instance(&mut self, holder: &Holder) {
        if let Holder::Instance(number) = holder
            && let Some(instance) = self.state.instance(*number).cloned()
        {
            self.link_keys(&instance.agent, &[instance.key]);
            self.drop_instance(&instance);
        }
    }

    /// Deletes an instance. Its suspension remains, and blocks its key and its pod or job from
    /// enrolling again until it is resumed.
    fn drop_instance(&mut self, instance: &InstanceRecord) {
        let subject = instance.number.subject();
        if self.state.is_suspended(&subject) {
            self.block_provider_token(instance);
            self.link(subject.clone(), Linked::Key(instance.key));
            self.link(subject.clone(), Linked::InstanceOf(instance.agent.clone()));
            if let Some(workload) = instance.workload.as_deref() {
                self.link(subject.clone(), Linked::Workload(*workload));
            }
        }
        self.erase(RowKey::Instance(instance.number));
        self.instance_changed(instance.key, &instance.agent);
    }

    fn instance_changed(&mut self, key: KeyThumbprint, agent: &chancery_credential::SpiffeId) {
        self.emit(Event::AgentChanged(agent.clone()));
        self.keys_changed(&[key]);
    }
}
