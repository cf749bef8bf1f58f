//! Instances of agents, and their enrolment secrets. Both expire by log time, so a wrong wall clock
//! neither shortens nor extends their lifetime.

mod transitions;

use std::{net::IpAddr, sync::Arc};

use arcstr::ArcStr;
use chancery_credential::{
    InstanceNumber, KeyThumbprint, PrincipalName, Revision, SecretHash, SpiffeId, Subject,
};

use crate::bounds::{
    LONGEST_ENROLMENT_MS, LONGEST_INSTANCE_MS, MAX_DESCRIPTION_BYTES, SHORTEST_INSTANCE_MS,
};
use crate::command::rejection::{Reason, Rejection};
use crate::identity_provider::source::InstanceSource;
use crate::person::{Origin, RunStart};
use crate::state::State;
use crate::state::encoding::Canonical;
use crate::state::validate::{Broken, ensure};
use crate::suspension::link::Linked;

/// An instance: one process of an agent, with a key of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstanceRecord {
    /// The revision at which the instance enrolled. If the agent was registered later, the instance
    /// belongs to a previous registration and is ignored. One command can both register and enrol.
    pub number: InstanceNumber,
    /// Its agent, which may have been removed since.
    pub agent: SpiffeId,
    /// Its key. No principal and no other instance has it.
    pub key: KeyThumbprint,
    /// Where the instance says that it runs. At most 256 bytes.
    pub description: ArcStr,
    /// How long it lasts after it was last renewed, in milliseconds.
    pub lifetime_ms: u64,
    /// The log time at which it expires unless it is renewed, in milliseconds.
    pub ends_ms: u64,
    /// The hash of the identity provider token that enrolled the instance, if one did.
    pub provider_token: Option<Box<SecretHash>>,
    /// A hash that it shares with the instances that are suspended together with it: that of its
    /// pod, job or machine, or else of its token.
    pub workload: Option<Box<SecretHash>>,
    /// The last run that started with the instance's key. `None` until the second run, and after a
    /// resumption. Boxed because few instances have one.
    pub run: Option<Box<Run>>,
    /// Who started it, if it is an interactive run.
    pub origin: Option<Box<Origin>>,
    /// Hashes that identify the people and operators whose private keys the instance's program can
    /// read. The person that the instance acts for is not listed.
    pub exposes: Box<[SecretHash]>,
    /// The identity provider's rule that it depends on. Recorded from cluster version 27.
    pub source: Option<Box<InstanceSource>>,
}

/// One start of the process that stores an instance's key on disk. Each run names its predecessor,
/// so two runs with the same predecessor reveal a copied key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    /// The run's id, chosen at random by the process.
    pub number: u64,
    /// The IP address from which the process started the run.
    pub from: IpAddr,
    /// When the run was requested, in milliseconds since the Unix epoch. It keeps a delayed earlier
    /// request from being mistaken for a copy of the key.
    pub asked_ms: u64,
    /// The hash of a secret that the process keeps only in memory. A caller with the key but
    /// without the secret has copied the key.
    pub exclusive: Option<SecretHash>,
}

impl InstanceRecord {
    /// Whether an active instance should be renewed at log time `log_ms`. Renewal is due after an
    /// eighth of its lifetime, so its expiry is within that much of what renewing on every call
    /// would give. Only a confirmation renews a person's instance.
    #[must_use]
    pub fn is_renewal_due(&self, log_ms: u64) -> bool {
        self.person().is_none() && self.ends_ms.saturating_sub(log_ms) < self.lifetime_ms / 8 * 7
    }

    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self {
            number,
            agent,
            key,
            description,
            lifetime_ms,
            ends_ms,
            provider_token,
            workload,
            run,
            origin,
            exposes,
            source,
        } = self;
        out.u64(number.0);
        out.text(agent.as_str());
        out.fixed(key.as_bytes());
        out.text(description);
        out.u64(*lifetime_ms);
        out.u64(*ends_ms);
        // Omitted when absent, so that stored rows keep their digest.
        if let Some(token) = provider_token {
            out.fixed(token.as_bytes());
        }
        if let Some(workload) = workload {
            out.text("workload");
            out.fixed(workload.as_bytes());
        }
        if let Some(run) = run {
            out.text("run");
            out.u64(run.number);
            out.text(&run.from.to_string());
            out.u64(run.asked_ms);
            if let Some(secret) = &run.exclusive {
                out.fixed(secret.as_bytes());
            }
        }
        if let Some(origin) = origin {
            origin.encode(out);
        }
        if !exposes.is_empty() {
            out.text("exposes");
            out.list(exposes, |out, owner| out.fixed(owner.as_bytes()));
        }
        if let Some(source) = source {
            source.encode(out);
        }
    }

    pub(crate) fn validate(&self, state: &State) -> Result<(), Broken> {
        let sound = self.number.0 <= state.revision().0
            && self.description.len() <= MAX_DESCRIPTION_BYTES
            && is_instance_lifetime(self.lifetime_ms);
        ensure(
            sound,
            format_args!("the stored record of instance {} is invalid", self.number),
        )
    }
}

/// An enrolment secret that was not used yet. Whoever has it can enrol one instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnrolmentRecord {
    /// The hash of the enrolment secret, which is the primary key.
    pub secret: SecretHash,
    /// The agent that an instance can enrol for.
    pub agent: SpiffeId,
    /// The revision at which the secret was created. It is not valid for a later registration of
    /// the agent.
    pub made_at: Revision,
    /// The log time at which it expires, in milliseconds.
    pub ends_ms: u64,
    /// The [`lifetime_ms`](InstanceRecord::lifetime_ms) of the instance that the secret will enrol.
    pub lifetime_ms: u64,
    /// The [`origin`](InstanceRecord::origin) of that instance.
    pub origin: Option<Box<Origin>>,
    /// The operator who created the secret, with whom it ends. Recorded from cluster version 27.
    pub maker: Option<PrincipalName>,
}

impl EnrolmentRecord {
    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self {
            secret,
            agent,
            made_at,
            ends_ms,
            lifetime_ms,
            origin,
            maker,
        } = self;
        out.fixed(secret.as_bytes());
        out.text(agent.as_str());
        out.u64(made_at.0);
        out.u64(*ends_ms);
        out.u64(*lifetime_ms);
        if let Some(origin) = origin {
            origin.encode(out);
        }
        if let Some(maker) = maker {
            out.text("maker");
            out.text(maker.as_str());
        }
    }

    pub(crate) fn validate(&self, state: &State) -> Result<(), Broken> {
        let sound = self.made_at <= state.revision() && is_instance_lifetime(self.lifetime_ms);
        ensure(
            sound,
            format_args!(
                "a stored enrolment secret of agent {} is invalid",
                self.agent
            ),
        )
    }
}

/// A request to create an enrolment secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnrolmentSpec {
    /// The hash of the secret, which the requester generates. Only the hash is stored.
    pub secret: SecretHash,
    /// The registered agent that the secret enrols an instance of.
    pub agent: SpiffeId,
    /// How long the secret can be used, in milliseconds: at most a week.
    pub valid_ms: u64,
    /// How long the instance lasts after it was last renewed, in milliseconds: 5 minutes to 90
    /// days.
    pub lifetime_ms: u64,
    /// Set if the sender runs the instance interactively.
    pub run: Option<Box<RunStart>>,
}

impl EnrolmentSpec {
    /// Whether the instance will act for a person.
    pub(crate) fn is_for_person(&self) -> bool {
        self.run.as_ref().is_some_and(|run| run.person.is_some())
    }

    pub(crate) fn check(&self) -> Result<(), Rejection> {
        if self.valid_ms == 0 || self.valid_ms > LONGEST_ENROLMENT_MS {
            return Err(Rejection::new(Reason::EnrolmentTooLong, self.valid_ms));
        }
        if !is_instance_lifetime(self.lifetime_ms) {
            return Err(Rejection::new(Reason::InstanceLifetime, self.lifetime_ms));
        }
        Ok(())
    }
}

pub(crate) const fn is_instance_lifetime(lifetime_ms: u64) -> bool {
    SHORTEST_INSTANCE_MS <= lifetime_ms && lifetime_ms <= LONGEST_INSTANCE_MS
}

impl State {
    /// An instance, also one that belongs to a previous registration of its agent.
    #[must_use]
    pub fn instance(&self, number: InstanceNumber) -> Option<&Arc<InstanceRecord>> {
        self.tables.instances.get(&number)
    }

    /// Every instance, in order.
    pub fn instances(&self) -> impl Iterator<Item = &Arc<InstanceRecord>> {
        self.tables.instances.values()
    }

    /// An instance that belongs to the current registration of its agent, and whose rule still
    /// exists.
    #[must_use]
    pub fn current_instance(&self, number: InstanceNumber) -> Option<&Arc<InstanceRecord>> {
        let instance = self.instance(number)?;
        let agent = self.agent(&instance.agent)?;
        let has_rules = instance.has_rules(&self.tables.enrolment_rules);
        (agent.registered_at.0 <= number.0 && has_rules).then_some(instance)
    }

    /// Whether any expired instance, enrolment secret, provider token or link can be dropped.
    #[must_use]
    pub fn has_expired_instances(&self) -> bool {
        let mut ended = self.tables.ended_by_log_time(self.log_time_ms());
        ended.next().is_some()
    }

    /// The instances of an agent's present registration, those after `after` only: for paging.
    pub fn instances_of<'a>(
        &'a self,
        agent: &'a SpiffeId,
        after: InstanceNumber,
    ) -> impl Iterator<Item = &'a Arc<InstanceRecord>> {
        let registered_at = self
            .agent(agent)
            .map_or(u64::MAX, |agent| agent.registered_at.0);
        let from = InstanceNumber(after.0.max(registered_at.saturating_sub(1)));
        let instances = self.tables.instances_of(agent, from);
        instances.filter(|instance| instance.has_rules(&self.tables.enrolment_rules))
    }

    /// The suspended instances, each with its agent. They include those that were removed since.
    pub fn suspended_instances(&self) -> impl Iterator<Item = (InstanceNumber, &SpiffeId)> {
        self.tables.suspensions.keys().filter_map(|subject| {
            let number = self.instance_of(subject)?;
            let linked_agent = || {
                self.links_from(subject).find_map(|linked| match linked {
                    Linked::InstanceOf(agent) => Some(agent),
                    _ => None,
                })
            };
            let agent = self.instance(number).map(|instance| &instance.agent);
            Some((number, agent.or_else(linked_agent)?))
        })
    }

    /// The instances of a pod or job, of any agent, the oldest first.
    pub(crate) fn instances_in(
        &self,
        workload: &SecretHash,
    ) -> impl Iterator<Item = &Arc<InstanceRecord>> + use<'_> {
        let numbers = self.tables.workload_instances.get(workload);
        (numbers.into_iter().flatten()).filter_map(|number| self.instance(*number))
    }

    /// An enrolment secret that was not used yet.
    pub(crate) fn enrolment(&self, secret: &SecretHash) -> Option<&Arc<EnrolmentRecord>> {
        self.tables.enrolments.get(secret)
    }

    /// The agent of which an instance can enrol with this secret now.
    #[must_use]
    pub fn enrolling_agent(&self, secret: &SecretHash) -> Option<&SpiffeId> {
        let agent = &self.enrolment(secret)?.agent;
        self.is_enrolment_open(secret, agent, self.log_time_ms())
            .then_some(agent)
    }

    /// Whether enrolment is blocked by a suspension of the agent, an owner, a template or
    /// everything.
    #[must_use]
    pub fn is_enrolment_suspended(&self, agent: &SpiffeId) -> bool {
        self.is_agent_suspended(agent) || self.is_suspended(&Subject::Everything)
    }

    /// Whether an instance can enrol for the agent with this secret at log time `log_ms`.
    pub(crate) fn is_enrolment_open(
        &self,
        secret: &SecretHash,
        agent: &SpiffeId,
        log_ms: u64,
    ) -> bool {
        let Some(enrolment) = self.enrolment(secret) else {
            return false;
        };
        let since = self.agent(agent).map(|agent| agent.registered_at);
        enrolment.agent == *agent
            && since.is_some_and(|since| since < enrolment.made_at)
            && log_ms < enrolment.ends_ms
            && !self.has_lost_maker(enrolment)
    }

    /// Whether the operator who created a secret has been removed or restricted since.
    fn has_lost_maker(&self, enrolment: &EnrolmentRecord) -> bool {
        enrolment.maker.as_ref().is_some_and(|maker| {
            let void = |before| Linked::VoidSecrets(maker.clone(), before);
            let later = void(enrolment.made_at)..=void(Revision(u64::MAX));
            self.tables.link_subjects.range(later).next().is_some()
        })
    }

    /// Whether an operator has created an enrolment secret that was not used yet.
    pub(crate) fn has_secrets_by(&self, operator: &PrincipalName) -> bool {
        let mut secrets = self.tables.enrolments.values();
        secrets.any(|secret| secret.maker.as_ref() == Some(operator))
    }
}
