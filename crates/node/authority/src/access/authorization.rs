//! Authorizes a command's actor against the current state. The node that received the request also
//! authorized it, but at an earlier revision.

use std::sync::Arc;

use chancery_credential::{KeyThumbprint, Revision, SpiffeId, Subject};

use crate::access::Operation;
use crate::access::evidence::Evidence;
use crate::access::role::Roles;
use crate::agent::AgentRecord;
use crate::bounds::MAX_REASON_BYTES;
use crate::command::Command;
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::{Actor, Meta, Stamped};
use crate::node::NodeRecord;
use crate::principal::has_ended;
use crate::principal::operator::OperatorRecord;
use crate::state::State;
use crate::state::key_holders::Holder;

impl State {
    /// Checks the actor and the metadata of a command. `now_ms` is the wall clock time.
    ///
    /// # Errors
    /// Why the actor is not authorized, or what is wrong with the metadata.
    pub(crate) fn authorize(
        &self,
        revision: Revision,
        stamped: &Stamped,
        now_ms: u64,
    ) -> Result<(), Rejection> {
        let meta = &stamped.meta;
        if meta.reason.len() > MAX_REASON_BYTES {
            return Err(Rejection::new(Reason::ReasonTooLong, meta.reason.len()));
        }
        if meta.authorised_at >= revision {
            return Err(Rejection::new(Reason::AuthorisedAhead, meta.authorised_at));
        }
        let roles = self.authenticated_roles(stamped, now_ms)?;
        self.check_may_send(&stamped.command, &meta.actor, roles)?;
        self.check_restorer(&meta.actor, &stamped.command)?;
        self.check_limits(&meta.actor, &stamped.command, now_ms)?;
        self.check_pending_kept(&meta.actor, &stamped.command, now_ms)?;
        self.check_not_quarantined(stamped)
    }

    /// Checks that an actor with these roles may send the command in the current state.
    pub(crate) fn check_may_send(
        &self,
        command: &Command,
        actor: &Actor,
        roles: Roles,
    ) -> Result<(), Rejection> {
        let is_removal = matches!(command, Command::RetireNode(_) | Command::RemoveNode { .. });
        let operation = match actor {
            Actor::Node(_) if is_removal => Operation::Maintain,
            _ => self.operation_of(command),
        };
        command.check_permission_for(operation, actor, roles)?;
        self.check_team(actor, operation, command)
    }

    /// Whether the actor is authorized to end the suspension of `subject`.
    pub(crate) fn may_resume(&self, actor: &Actor, subject: &Subject) -> bool {
        let resume = Command::Resume(subject.clone());
        let roles = self
            .operator_of(actor)
            .map_or(Roles::NONE, |operator| operator.roles);
        self.check_may_send(&resume, actor, roles).is_ok()
            && self.check_restorer(actor, &resume).is_ok()
    }

    /// The record of an actor that is an operator.
    pub(crate) fn operator_of(&self, actor: &Actor) -> Option<&Arc<OperatorRecord>> {
        match actor {
            Actor::Operator(name) => self.operator(name),
            _ => None,
        }
    }

    /// The operation that a command belongs to. Changing an identity provider that is used for
    /// operator SSO counts as managing operators.
    fn operation_of(&self, command: &Command) -> Operation {
        let identity_provider = match command {
            Command::RemoveIdentityProvider(name) => self.identity_provider(name),
            Command::PutIdentityProvider(spec) => self.identity_provider(&spec.name),
            _ => None,
        };
        match identity_provider
            .is_some_and(|identity_provider| identity_provider.spec.has_operators())
        {
            true => Operation::RegisterOperators,
            false => command.operation(),
        }
    }

    /// Checks that requests are accepted through the node that the command came by. An attacker may
    /// control a quarantined node, and send requests from it in any caller's name. Such requests
    /// are accepted only while there is no other node to use: otherwise an operator who revokes the
    /// only node could never readmit it. A leader that an attacker controls can name another node
    /// here; only a change of the membership takes the lead from it.
    ///
    /// [`authorize`](Self::authorize) checks the commands that a node sends for itself.
    ///
    /// # Errors
    /// The same request may be accepted through another node.
    pub(crate) fn check_entry_node(&self, meta: &Meta) -> Result<(), Rejection> {
        if matches!(meta.actor, Actor::Node(_)) {
            return Ok(());
        }
        let member = |via: &&Arc<NodeRecord>| via.removed_at.is_none();
        let Some(via) = self.node(meta.via).filter(member) else {
            return Err(Rejection::new(Reason::ViaUnknown, meta.via));
        };
        // A node that never registered a signing key may never have started, so it is no
        // alternative.
        let stands = |node: &Arc<NodeRecord>| node.stands() && node.newest_signing_key.is_some();
        if via.quarantined && self.permanent_nodes().any(stands) {
            return Err(Rejection::new(Reason::ViaQuarantined, meta.via));
        }
        Ok(())
    }

    /// Rejects every command of a quarantined node but ticks. An attacker may control the node, and
    /// could invalidate the tokens of others by expiring signing keys or raising the
    /// garbage-collection horizon. A tick grants nothing, and its stamp is one that any command
    /// would have. Without ticks log time would stand still for as long as such a node leads.
    fn check_not_quarantined(&self, stamped: &Stamped) -> Result<(), Rejection> {
        let keeps_time = matches!(stamped.command, Command::Tick);
        match &stamped.meta.actor {
            Actor::Node(number)
                if self.node(*number).is_some_and(|node| node.quarantined) && !keeps_time =>
            {
                Err(Rejection::new(Reason::NodeQuarantined, number))
            }
            _ => Ok(()),
        }
    }

    /// The roles of the actor, after checking that it is registered, has proved a key of its own,
    /// and is neither expired nor suspended.
    pub(crate) fn authenticated_roles(
        &self,
        stamped: &Stamped,
        now_ms: u64,
    ) -> Result<Roles, Rejection> {
        let meta = &stamped.meta;
        let refuse = |reason| Rejection::new(reason, &meta.actor);
        let unknown = || refuse(Reason::ActorUnknown);
        match &meta.actor {
            Actor::Operator(name) => {
                let record = self.operator(name).ok_or_else(unknown)?;
                self.check_evidence(meta, &record.keys)?;
                check_expiry(meta, record.expires_at, now_ms)?;
                Ok(record.roles)
            }
            Actor::Service(name) => {
                // A gateway is accepted as the actor only for budget leases, accounts and held calls.
                let is_for_gateways = matches!(
                    stamped.command,
                    Command::LeaseBudgets(_)
                        | Command::UpdateAccount(_)
                        | Command::HoldCall(_)
                        | Command::ClaimCall { .. }
                        | Command::ReportCall { .. }
                );
                let gateway = || self.gateway(name).filter(|_| is_for_gateways);
                let record = self.service(name).or_else(gateway).ok_or_else(unknown)?;
                self.check_evidence(meta, &record.keys)?;
                Ok(Roles::NONE)
            }
            Actor::Agent(id) => {
                let record = self.agent(id).ok_or_else(unknown)?;
                self.check_evidence_of_agent(stamped, record)?;
                check_expiry(meta, record.expires_at, now_ms)?;
                if self.is_agent_suspended(id) {
                    return Err(refuse(Reason::ActorSuspended));
                }
                Ok(Roles::NONE)
            }
            Actor::Person(id) => {
                let login = meta.evidence.key().and_then(|key| self.login(key));
                let login = login.filter(|it| it.person.id == *id).ok_or_else(unknown)?;
                check_expiry(meta, login.expires_at, now_ms)?;
                if self.is_suspended(&Subject::Agent(id.clone())) {
                    return Err(refuse(Reason::ActorSuspended));
                }
                self.check_own_run(&meta.actor, &stamped.command)?;
                Ok(Roles::NONE)
            }
            Actor::Node(number) => {
                let member = |node: &&Arc<NodeRecord>| node.removed_at.is_none();
                let record = self.node(*number).filter(member).ok_or_else(unknown)?;
                if meta.via != *number {
                    return Err(Rejection::new(Reason::NotYourNode, meta.via));
                }
                // A command that the leader proposes locally carries no key as evidence.
                match meta.evidence.key() {
                    Some(key) if *key != record.peer_key.thumbprint() => {
                        Err(refuse(Reason::ActorKeyNotTheirs))
                    }
                    _ => Ok(Roles::NONE),
                }
            }
            Actor::IdentityProvider(name) => {
                let identity_provider = self.identity_provider(name).ok_or_else(unknown)?;
                match (&meta.evidence, &stamped.command) {
                    (Evidence::ProviderToken(_), Command::Suspend(subject))
                        if !self.provider_may_suspend(identity_provider, subject) =>
                    {
                        Err(refuse(Reason::RoleMissing))
                    }
                    (Evidence::ProviderToken(_), _) => Ok(Roles::NONE),
                    _ => Err(refuse(Reason::ActorKeyNotTheirs)),
                }
            }
            // This actor may only create the cluster, and that command skips authorization.
            Actor::Bootstrap => Err(refuse(Reason::ActorUnknown)),
        }
    }

    /// Checks how an agent authenticated: with one of its own keys, with the key of one of its
    /// instances, or with an enrolment secret, which is valid only for enrolling an instance.
    fn check_evidence_of_agent(
        &self,
        stamped: &Stamped,
        agent: &AgentRecord,
    ) -> Result<(), Rejection> {
        let meta = &stamped.meta;
        let enrols = matches!(stamped.command, Command::Enrol { .. });
        if enrols && self.is_suspended(&Subject::Everything) {
            return Err(Rejection::new(Reason::ActorSuspended, &meta.actor));
        }
        if let Evidence::EnrolmentSecret(secret) = &meta.evidence {
            let log_ms = self.now_with(stamped).log_ms;
            let is_open = enrols && self.is_enrolment_open(secret, &agent.id, log_ms);
            return match is_open {
                true => Ok(()),
                false => Err(Rejection::new(Reason::EnrolmentUnknown, &agent.id)),
            };
        }
        let holder = meta.evidence.key().and_then(|key| self.holder(key));
        let Some(Holder::Instance(number)) = holder else {
            return match (&stamped.command, enrols) {
                // Only an instance's own key may remove the instance or start its run.
                (
                    Command::EndInstance(number)
                    | Command::BeginRun {
                        instance: number, ..
                    },
                    _,
                ) => Err(Rejection::new(Reason::NotYourInstance, number)),
                (_, true) => Err(Rejection::new(Reason::EnrolmentUnknown, &agent.id)),
                _ => self.check_evidence(meta, &agent.keys),
            };
        };
        let is_own =
            (self.current_instance(number)).is_some_and(|instance| instance.agent == agent.id);
        if !is_own || enrols {
            return Err(Rejection::new(Reason::ActorKeyNotTheirs, &meta.actor));
        }
        match &stamped.command {
            Command::EndInstance(other)
            | Command::BeginRun {
                instance: other, ..
            } if *other != number => Err(Rejection::new(Reason::NotYourInstance, other)),
            Command::EndInstance(_) => Ok(()),
            _ if self.is_suspended(&number.subject()) => {
                Err(Rejection::new(Reason::ActorSuspended, &meta.actor))
            }
            _ => Ok(()),
        }
    }

    fn check_evidence(&self, meta: &Meta, keys: &[KeyThumbprint]) -> Result<(), Rejection> {
        if meta.evidence.proves_holder(keys) {
            Ok(())
        } else {
            Err(Rejection::new(Reason::ActorKeyNotTheirs, &meta.actor))
        }
    }

    /// Whether an agent, one of its templates or one of its owners is suspended.
    pub(crate) fn is_agent_suspended(&self, id: &SpiffeId) -> bool {
        let mut subjects = self
            .agent(id)
            .into_iter()
            .flat_map(|agent| agent.subjects());
        self.is_suspended(&Subject::Agent(id.clone()))
            || subjects.any(|subject| {
                !matches!(subject, Subject::GrantSet(_)) && self.is_suspended(&subject)
            })
    }
}

fn check_expiry(meta: &Meta, expires_at: u64, now_ms: u64) -> Result<(), Rejection> {
    if has_ended(expires_at, now_ms / 1_000) {
        return Err(Rejection::new(Reason::ActorExpired, &meta.actor));
    }
    Ok(())
}
