//! Keeps agents under their budgets and throttles. Both cover what a suspension of the same subject
//! covers, so only an operator who may lift one may detach an agent from its subject.

use std::collections::BTreeSet;

use chancery_credential::{SpiffeId, Subject};

use crate::access::gains::Gain;
use crate::access::role::Role;
use crate::agent::AgentSpec;
use crate::command::Command;
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::finding::MAX_FINDINGS;
use crate::state::State;
use crate::state::key_holders::Holder;
use crate::suspension::link::Linked;

/// Once this many throttles are active, team-limited operators cannot add more, so that they cannot
/// evict other operators' throttles.
const MAX_TEAM_THROTTLES: usize = MAX_FINDINGS / 2;

impl State {
    /// Rejects a command that frees an agent from a limit which its sender may not lift. `now_ms` is
    /// the cluster wall clock.
    pub(crate) fn check_limits(
        &self,
        actor: &Actor,
        command: &Command,
        now_ms: u64,
    ) -> Result<(), Rejection> {
        let specs = match command {
            Command::RegisterAgent(spec) | Command::UpdateAgent { spec, .. } => {
                std::slice::from_ref(spec)
            }
            Command::RegisterAgents(specs) => specs,
            Command::ThrottleAgent { .. } if self.is_team(actor, Role::Responder) => {
                let active = self
                    .findings()
                    .filter(|finding| finding.is_throttling(now_ms))
                    .count();
                return match active < MAX_TEAM_THROTTLES {
                    true => Ok(()),
                    false => Err(Rejection::new(Reason::ThrottlesFull, active)),
                };
            }
            _ => return Ok(()),
        };
        let is_team = self.is_team(actor, Role::Registrar);
        if !is_team && self.tables.findings.is_empty() {
            return Ok(());
        }
        let is_update = matches!(command, Command::UpdateAgent { .. });
        for spec in specs {
            let is_free = self.agent(&spec.id).is_none()
                || !is_update && self.is_replaceable(&Holder::Agent(spec.id.clone()), now_ms);
            // The command will be rejected as unknown or as a duplicate.
            if is_free == is_update {
                continue;
            }
            if is_team {
                self.check_unshared_access(spec)?;
            }
            let detached = self.detached_by(spec, is_update);
            let limit = (detached
                .iter()
                .find_map(|subject| self.binding_limit(actor, subject, now_ms)))
            .or_else(|| self.unlocked_throttle(actor, spec, now_ms));
            if let Some(limit) = limit {
                return Err(Rejection::new(Reason::LimitBypassed, limit).of_agent(&spec.id));
            }
        }
        Ok(())
    }

    /// Whether a subject has a budget or an active throttle of its own.
    pub(crate) fn is_limited(&self, subject: &Subject, now_ms: u64) -> bool {
        self.has_budget(subject) || self.is_throttled(subject, now_ms)
    }

    /// Describes a limit of the subject that the actor may not lift, if there is one.
    pub(crate) fn binding_limit(
        &self,
        actor: &Actor,
        subject: &Subject,
        now_ms: u64,
    ) -> Option<String> {
        let limit = if self.is_team(actor, Role::Registrar) && self.has_budget(subject) {
            "a budget"
        } else if self.is_throttled(subject, now_ms) && !self.may_resume(actor, subject) {
            "the throttle"
        } else {
            return None;
        };
        Some(format!("{limit} of {}", self.in_words(subject)))
    }

    fn is_throttled(&self, subject: &Subject, now_ms: u64) -> bool {
        let mut active = self
            .findings()
            .filter(|finding| finding.is_throttling(now_ms));
        matches!(subject, Subject::Agent(id) if active.any(|finding| finding.agent.as_ref() == Some(id)))
    }

    /// The owners and templates that cover the agent's id now, but would not once `spec` is
    /// applied.
    fn detached_by(&self, spec: &AgentSpec, is_update: bool) -> BTreeSet<Subject> {
        let mut subjects: BTreeSet<_> = self.covering(&spec.id).collect();
        if !is_update {
            // A new registration pre-empts the agent that a template would create with this id.
            subjects.extend(
                self.templates_for(&spec.id)
                    .flat_map(|template| self.covering(template)),
            );
        }
        subjects.retain(|subject| match subject {
            Subject::Agent(id) => !is_update && *id != spec.id,
            Subject::Owner(owner) => !spec.terms.owners.contains(owner),
            Subject::GrantSet(_) | Subject::Everything => false,
        });
        subjects
    }

    /// The subjects that cover an agent, or that limited it when it was removed.
    fn covering<'a>(&'a self, id: &'a SpiffeId) -> impl Iterator<Item = Subject> + 'a {
        let registered = self
            .agent(id)
            .into_iter()
            .flat_map(|agent| agent.subjects());
        let linked = self.links_to(&Linked::limited(id)).cloned();
        registered.chain(linked).chain([Subject::Agent(id.clone())])
    }

    /// Describes the agent's throttle if the owners in `spec` would newly let the actor lift it.
    fn unlocked_throttle(&self, actor: &Actor, spec: &AgentSpec, now_ms: u64) -> Option<String> {
        let responder = self
            .operator_of(actor)
            .filter(|operator| operator.roles.contains(Role::Responder))?;
        let (subject, own) = (
            Subject::Agent(spec.id.clone()),
            self.owner_limit(responder, Role::Responder),
        );
        let unlocks = own.iter().any(|owner| spec.terms.owners.contains(owner))
            && self.is_throttled(&subject, now_ms)
            && !self.may_resume(actor, &subject);
        unlocks.then(|| "its throttle".to_owned())
    }

    /// Stops a team (operators limited to certain owners) from extending access that it could not
    /// have granted. That access is a direct grant, access to every tenant, or a grant set that is
    /// not shared with the agent's owners.
    ///
    /// If the agent has such access, rejects a higher rate, a later expiry, or a change that lets
    /// the agent act without a person.
    fn check_unshared_access(&self, spec: &AgentSpec) -> Result<(), Rejection> {
        let terms = &spec.terms;
        if terms.grants.is_empty()
            && !terms.limits.any_tenant
            && (terms.grant_sets.iter()).all(|it| self.is_shared(it, &terms.owners))
        {
            return Ok(());
        }
        let effect = self.on_agent(self.agent(&spec.id).map(|agent| &agent.spec), spec);
        let relaxed = effect.gains.iter().find_map(|gain| match gain {
            Gain::Rate(_) => Some("from another registrar a higher rate"),
            Gain::Expiry(_) => Some("from another registrar a later expiry"),
            Gain::WithoutPerson => Some("from another registrar for use without a person"),
            _ => None,
        });
        relaxed.map_or(Ok(()), |what| {
            Err(Rejection::new(Reason::GrantNotShared, what))
        })
    }
}
