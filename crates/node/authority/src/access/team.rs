//! Teams: operators who are limited to the agents of specific owners. The limit applies to their
//! registrar and responder roles. It does not restrict what they can read.

use std::collections::BTreeSet;

use chancery_credential::{GrantSetName, KeyThumbprint, OwnerName, Revision, SpiffeId, Subject};

use crate::access::gains::Gain;
use crate::access::role::{Role, Roles};
use crate::access::{Operation, Who};
use crate::agent::AgentSpec;
use crate::budget::{BudgetKey, BudgetSubject, ReservationRule};
use crate::command::Command;
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::held_call::CallAnswer;
use crate::principal::operator::OperatorRecord;
use crate::state::State;
use crate::state::key_holders::Holder;
use crate::state::lists::sorted;
use crate::suspension::link::Linked;

/// The owner limit of an operator in one role, against which a command is checked.
struct Team<'a> {
    state: &'a State,
    role: Role,
    owners: Vec<OwnerName>,
}

impl State {
    /// The owners whose agents the operator may manage in `role`; empty means all owners. An SSO
    /// operator gets the owners of the matching identity provider rules that grant this role.
    #[must_use]
    pub fn owner_limit(&self, operator: &OperatorRecord, role: Role) -> Vec<OwnerName> {
        let Some(signed_in) = &operator.signed_in else {
            return operator.owners.clone();
        };
        let identity_provider = self.identity_provider(&signed_in.identity_provider);
        let rules = identity_provider
            .into_iter()
            .flat_map(|provider| &provider.spec.rules);
        let matching = rules.filter(|rule| rule.mismatch(&signed_in.claims).is_none());
        let mut owners = BTreeSet::new();
        for given in matching.filter_map(|rule| rule.operators.as_deref()) {
            match (given.roles.contains(role), given.owners.is_empty()) {
                (true, true) => return Vec::new(),
                (true, false) => owners.extend(&given.owners),
                (false, _) => {}
            }
        }
        owners.into_iter().cloned().collect()
    }

    /// Whether an actor is an operator who is limited to specific owners in this role.
    pub(crate) fn is_team(&self, actor: &Actor, role: Role) -> bool {
        (self.operator_of(actor))
            .is_some_and(|operator| !self.owner_limit(operator, role).is_empty())
    }

    /// Whether a grant set is shared with one of the owners.
    pub(crate) fn is_shared(&self, set: &GrantSetName, owners: &[OwnerName]) -> bool {
        (self.grant_set(set))
            .is_some_and(|set| set.shared_with.iter().any(|owner| owners.contains(owner)))
    }

    /// Checks an operator's command against its owner limits. One role that permits both the
    /// operation and the affected owners is enough. Other actors always pass.
    pub(crate) fn check_team(
        &self,
        actor: &Actor,
        operation: Operation,
        command: &Command,
    ) -> Result<(), Rejection> {
        let Some(operator) = self.operator_of(actor) else {
            return Ok(());
        };
        let who = operation.rule().who;
        let is_permitted = |role: &Role| who.has(Who::of_roles(Roles::of(&[*role])));
        let check = |role| {
            let (state, owners) = (self, self.owner_limit(operator, role));
            match owners.is_empty() {
                true => Ok(()),
                false => Team {
                    state,
                    role,
                    owners,
                }
                .check(command),
            }
        };
        let mut roles = operator.roles.iter().filter(is_permitted);
        let first = roles.next().map_or(Ok(()), check);
        roles.fold(first, |outcome, role| outcome.or_else(|_| check(role)))
    }
}

impl Team<'_> {
    fn check(&self, command: &Command) -> Result<(), Rejection> {
        match command {
            Command::RegisterAgent(spec) | Command::UpdateAgent { spec, .. } => {
                self.check_registration(spec)
            }
            Command::RegisterAgents(specs) => specs
                .iter()
                .try_for_each(|spec| self.check_registration(spec)),
            Command::RemoveAgent(id) => self.check_has_all_owners(id),
            Command::AddEnrolment(spec) => self.check_has_all_owners(&spec.agent),
            Command::KeepPublicKey(spki) => {
                match self.state.holder(&KeyThumbprint::of_spki(spki)) {
                    Some(Holder::Agent(id)) => self.check_has_all_owners(&id),
                    _ => Err(self.outside("the key")),
                }
            }
            Command::EndInstance(number) => match self.state.instance(*number) {
                Some(instance) => self.check_owners_for_role(&instance.agent),
                None => Err(self.outside(number.subject())),
            },
            Command::RevokeToken {
                agent: Some(id), ..
            } => self.check_owners_for_role(id),
            Command::Suspend(Subject::Agent(id)) if self.had_until_expiry(id) => Ok(()),
            Command::Suspend(subject)
            | Command::Resume(subject)
            | Command::RevokeTokens(subject) => self.check_subject(subject),
            Command::ThrottleAgent { agent, .. } => self.check_has_any_owner(agent),
            Command::CloseFinding { number, .. } => {
                let finding = self.state.finding(*number);
                match finding.and_then(|finding| finding.agent.as_ref()) {
                    Some(agent) => self.check_has_any_owner(agent),
                    None => Err(self.outside(format_args!("finding:{number}"))),
                }
            }
            Command::PutBudget {
                key,
                limit,
                reservation,
            } => self.check_budget(key, *limit, *reservation),
            Command::SignOut | Command::ExposeKey(_) => Ok(()),
            Command::AnswerCall { number, answer } => self.check_answer(*number, *answer),
            Command::Approve(number) | Command::Decline(number) => {
                // A pending command is never an approval or a decline, so this recursion ends.
                (self.state.pending(*number)).map_or(Ok(()), |pending| self.check(&pending.command))
            }
            // All other registrar and responder commands affect more than one team.
            other
                if other
                    .operation()
                    .rule()
                    .who
                    .has(Who::REGISTRAR.or(Who::RESPONDER)) =>
            {
                let about = other.about().into_iter().next();
                Err(self.outside(about.as_deref().unwrap_or("this")))
            }
            // Teams do not limit the admin role. `check_pending_kept` protects admins' changes.
            _ => Ok(()),
        }
    }

    fn outside(&self, what: impl std::fmt::Display) -> Rejection {
        Rejection::new(Reason::OutsideTeam, what)
    }

    fn has(&self, owner: &OwnerName) -> bool {
        self.owners.contains(owner)
    }

    fn had_until_expiry(&self, id: &SpiffeId) -> bool {
        let mut owners = self.state.links_to(&Linked::expired(id));
        owners.any(|subject| matches!(subject, Subject::Owner(owner) if self.has(owner)))
    }

    fn has_all(&self, owners: &[OwnerName]) -> bool {
        !owners.is_empty() && owners.iter().all(|owner| self.has(owner))
    }

    /// Checks that the team has all of the agent's owners, which is required to change it.
    fn check_has_all_owners(&self, id: &SpiffeId) -> Result<(), Rejection> {
        let agent = self.state.agent(id);
        match agent.is_some_and(|agent| self.has_all(&agent.terms.owners)) {
            true => Ok(()),
            false => Err(self.outside(format_args!("agent:{id}"))),
        }
    }

    /// Checks that the team has at least one of the agent's owners, which is enough to suspend it.
    fn check_has_any_owner(&self, id: &SpiffeId) -> Result<(), Rejection> {
        let agent = self.state.agent(id);
        match agent.is_some_and(|agent| agent.terms.owners.iter().any(|owner| self.has(owner))) {
            true => Ok(()),
            false => Err(self.outside(format_args!("agent:{id}"))),
        }
    }

    /// Checks a command that both roles may send: a responder needs one of the agent's owners, a
    /// registrar all of them.
    fn check_owners_for_role(&self, id: &SpiffeId) -> Result<(), Rejection> {
        match self.role == Role::Responder {
            true => self.check_has_any_owner(id),
            false => self.check_has_all_owners(id),
        }
    }

    /// Checks an answer to a held call. Any agent in its token may have required the approval, so the
    /// team must manage all of them to approve. One is enough to decline.
    fn check_answer(&self, number: Revision, answer: CallAnswer) -> Result<(), Rejection> {
        let Some(call) = self.state.held_call(number) else {
            return Ok(());
        };
        let mut agents = call
            .spec
            .parties()
            .filter(|it| *it == call.spec.agent() || self.state.agent(it).is_some());
        if answer != CallAnswer::No {
            return agents.try_for_each(|id| self.check_owners_for_role(id));
        }
        match agents.any(|id| self.check_has_any_owner(id).is_ok()) {
            true => Ok(()),
            false => self.check_has_any_owner(call.spec.agent()),
        }
    }

    fn check_subject(&self, subject: &Subject) -> Result<(), Rejection> {
        match subject {
            Subject::Agent(id) => self.check_has_any_owner(id),
            Subject::Owner(owner) if self.has(owner) => Ok(()),
            Subject::GrantSet(name) => {
                let number = self.state.instance_of(subject);
                let instance = number.and_then(|number| self.state.instance(number));
                let previous = self.state.links_from(subject).find_map(|to| match to {
                    Linked::InstanceOf(agent) => Some(agent),
                    _ => None,
                });
                let agent = instance.map(|instance| &instance.agent).or(previous);
                match agent.filter(|_| self.state.grant_set(name).is_none()) {
                    Some(agent) => self.check_has_any_owner(agent),
                    None => Err(self.outside(subject)),
                }
            }
            Subject::Owner(_) | Subject::Everything => Err(self.outside(subject)),
        }
    }

    /// Checks that a budget is for one of the team's agents or owners, and is not being raised.
    fn check_budget(
        &self,
        key: &BudgetKey,
        limit: u64,
        reservation: Option<ReservationRule>,
    ) -> Result<(), Rejection> {
        match &key.subject {
            BudgetSubject::Agent(id) => self.check_has_all_owners(id)?,
            BudgetSubject::Owner(owner) if self.has(owner) => {}
            BudgetSubject::Owner(_) | BudgetSubject::EachPerson => {
                return Err(self.outside(&key.subject));
            }
        }
        match self
            .state
            .of_budget(key, Some(limit), reservation)
            .gains
            .is_empty()
        {
            true => Ok(()),
            false => Err(self.outside(format_args!("the budget for {key}"))),
        }
    }

    /// Checks that the team has all of the agent's current and new owners, and that new access
    /// comes only from grant sets shared with the agent's owners.
    fn check_registration(&self, spec: &AgentSpec) -> Result<(), Rejection> {
        let previous = self.state.agent(&spec.id);
        if previous.is_some() {
            self.check_has_all_owners(&spec.id)?;
        }
        if !self.has_all(&spec.terms.owners) {
            return Err(self.outside(format_args!("agent:{}", spec.id)));
        }
        // Existing grants were given for the current owners. If the owners change, all grants are
        // checked as new.
        let kept = previous.filter(|previous| previous.terms.owners == sorted(&spec.terms.owners));
        // If an audience lets this agent introspect its tokens, do not let a team change the
        // agent's owners. That permission was given for the current owners, and must not pass to
        // new ones.
        if kept.is_none()
            && previous.is_some()
            && let Some(audience) = self.state.audiences_naming(&spec.id).next()
        {
            return Err(self.outside(format_args!("audience:{audience}")));
        }
        let refuse = |what: &str| Err(Rejection::new(Reason::GrantNotShared, what));
        let effect = self.state.on_agent(kept.map(|kept| &kept.spec), spec);
        effect.gains.iter().try_for_each(|gain| match gain {
            Gain::Grant(_) => refuse("directly"),
            Gain::GrantSet(name) if !self.state.is_shared(name, &spec.terms.owners) => {
                refuse(&format!("through grant set {name}"))
            }
            // A team decides who acts as its agents. `limits` checks rates, expiry and owners.
            Gain::GrantSet(_)
            | Gain::Registration
            | Gain::Key(_)
            | Gain::EnrolmentSecret
            | Gain::Rate(_)
            | Gain::WithoutPerson
            | Gain::Expiry(_)
            | Gain::Owner(_)
            | Gain::LeavesOwner(_)
            | Gain::LeavesGrantSet(_) => Ok(()),
            Gain::Role(_)
            | Gain::AnyTenant
            | Gain::Onward(_)
            | Gain::AllOwners
            | Gain::Audience(_)
            | Gain::Rule(_)
            | Gain::Setting { .. } => Err(self.outside(&effect.grantee)),
        })
    }
}
