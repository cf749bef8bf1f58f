//! Which suspensions cover an agent, and which of them a command would bypass. Only an operator who
//! may resume a suspension may send a command that bypasses it.

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_credential::{
    AudiencePattern, Grant, GrantSetName, KeyThumbprint, OwnerName, SpiffeId, Subject,
};

use crate::access::gains::{Effect, Gain, Grantee};
use crate::access::role::Role;
use crate::agent::AgentTerms;
use crate::command::Command;
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::identity_provider::rule::ProviderRule;
use crate::principal::operator::OperatorRecord;
use crate::state::State;
use crate::state::key_holders::Holder;
use crate::suspension::link::Linked;

/// A grant set's name and a grant that an agent has through it. The name is `None` for a direct
/// grant.
type HeldGrant<'a> = (Option<&'a GrantSetName>, &'a Grant);

/// A suspension bypass: a command would give an agent, or one of its keys, access that a suspension
/// removed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SuspensionBypass {
    /// The suspended subject.
    pub suspension: Subject,
    /// The agent that would have the access. `None`: the members of a widened grant set.
    pub agent: Option<SpiffeId>,
}

impl State {
    /// The suspensions that a command would let at least one agent bypass.
    #[must_use]
    pub fn escapes(&self, actor: &Actor, command: &Command) -> Vec<SuspensionBypass> {
        if self.tables.suspensions.is_empty() {
            return Vec::new();
        }
        let effects = self.gains(actor, command);
        (effects
            .iter()
            .flat_map(|effect| self.bypasses_of(actor, command, effect)))
        .collect()
    }

    /// The suspended grant sets that an agent inherits through its id or a key, without being a
    /// member. They are linked to the agent, so that no later command can grant it their audiences.
    pub(crate) fn inherited_sets(
        &self,
        actor: &Actor,
        command: &Command,
    ) -> Vec<(Subject, SpiffeId)> {
        let mut all = Vec::new();
        if self.tables.suspensions.is_empty() {
            return all;
        }
        for Effect { grantee, gains } in self.gains(actor, command) {
            let Grantee::Agent { id, after, .. } = grantee else {
                continue;
            };
            for suspension in self.inherited(actor, command, &id, &gains) {
                if matches!(&suspension, Subject::GrantSet(set) if !after.grant_sets.contains(set))
                {
                    all.push((suspension, id.clone()));
                }
            }
        }
        all
    }

    /// The suspensions that an agent inherits from a newly registered id or a newly added key.
    fn inherited(
        &self,
        actor: &Actor,
        command: &Command,
        id: &SpiffeId,
        gains: &[Gain],
    ) -> BTreeSet<Subject> {
        let mut all = BTreeSet::new();
        for gain in gains {
            if let Gain::Key(key) = gain {
                all.extend(self.suspensions_of_key(key));
            }
        }
        if gains.contains(&Gain::Registration) {
            all.extend(self.suspensions_of_agent(id));
            // This registration pre-empts those that other templates would create, so it inherits
            // their suspensions.
            let own = self
                .rule_of(actor, command)
                .and_then(|rule| rule.like.as_ref());
            let others = self
                .templates_for(id)
                .filter(|template| Some(*template) != own);
            all.extend(others.flat_map(|template| self.suspensions_of_agent(template)));
            all.extend(self.suspensions_of_previous_templates(id, own));
        }
        all
    }

    /// The provider rule by which a command enrols.
    fn rule_of(&self, actor: &Actor, command: &Command) -> Option<&ProviderRule> {
        match (actor, command) {
            (Actor::IdentityProvider(name), Command::EnrolByIdentityProvider(enrolment)) => self
                .identity_provider(name)?
                .spec
                .rule_for(&enrolment.claims),
            _ => None,
        }
    }

    /// Whether a new owner would let the actor resume an agent that somebody else suspended.
    fn opens_resumption(&self, actor: &Actor, id: &SpiffeId, owner: &OwnerName) -> bool {
        let subject = Subject::Agent(id.clone());
        let is_responder = |it: &&Arc<OperatorRecord>| it.roles.contains(Role::Responder);
        let responder = self.operator_of(actor).filter(is_responder);
        (self.suspension(&subject))
            .is_some_and(|suspension| suspension.by.iter().any(|by| by.actor != *actor))
            && responder
                .is_some_and(|operator| self.owner_limit(operator, Role::Responder).contains(owner))
            && !self.may_resume(actor, &subject)
    }

    /// The suspension bypasses of a command. Fails unless the actor may resume all of those
    /// suspensions.
    pub(crate) fn check_bypasses(
        &self,
        actor: &Actor,
        command: &Command,
    ) -> Result<Vec<SuspensionBypass>, Rejection> {
        let escapes = self.escapes(actor, command);
        let Some(escape) =
            (escapes.iter()).find(|bypass| !self.may_resume(actor, &bypass.suspension))
        else {
            return Ok(escapes);
        };
        let rejection = Rejection::new(
            Reason::SuspensionBypassed,
            self.in_words(&escape.suspension),
        );
        Err(match (command, &escape.agent) {
            (Command::RegisterAgents(_), Some(agent)) => rejection.of_agent(agent),
            _ => rejection,
        })
    }

    fn bypasses_of(
        &self,
        actor: &Actor,
        command: &Command,
        Effect { grantee, gains }: &Effect,
    ) -> Vec<SuspensionBypass> {
        let (id, before, after) = match grantee {
            Grantee::Agent { id, before, after } => (id, before, after),
            Grantee::GrantSet(set) => {
                return self.bypasses_by_widening(set, gains);
            }
            // The effect of a provider's rules is checked when a token is presented (`previous_rules`).
            _ => return Vec::new(),
        };
        let record = self.agent(id).filter(|_| before.is_some());
        let mut escaped = BTreeSet::new();
        let mut gained = Vec::new();
        for gain in gains {
            match gain {
                // Suspensions attached to a new id or key are handled below, by `inherited`.
                Gain::Registration | Gain::Key(_) => {}
                Gain::Owner(owner) => {
                    let opens = self.opens_resumption(actor, id, owner);
                    escaped.extend(opens.then(|| Subject::Agent(id.clone())));
                }
                Gain::LeavesOwner(owner) => escaped.extend([Subject::Owner(owner.clone())]),
                Gain::LeavesGrantSet(set) => escaped.extend([Subject::GrantSet(set.clone())]),
                Gain::Grant(grant) => gained.push((None, grant)),
                Gain::GrantSet(set) => gained.extend(self.grants_through(set)),
                // These have no effect on a suspended agent, or on a suspended set's grants.
                Gain::Rate(_)
                | Gain::Expiry(_)
                | Gain::EnrolmentSecret
                | Gain::WithoutPerson
                | Gain::AnyTenant => {}
                // No agent gains these.
                Gain::Role(_)
                | Gain::Onward(_)
                | Gain::AllOwners
                | Gain::Audience(_)
                | Gain::Rule(_)
                | Gain::Setting { .. } => {}
            }
        }
        escaped.retain(|subject| self.is_suspended(subject));
        let inherited = self.inherited(actor, command, id, gains);
        escaped.extend(inherited.into_iter().filter(|subject| match subject {
            Subject::Agent(other) => {
                other != id && !record.is_some_and(|agent| agent.templates.contains(other))
            }
            Subject::Owner(owner) => !after.owners.contains(owner),
            Subject::GrantSet(set) if self.instance_of(subject).is_none() => {
                self.terms_bypass(set, after)
            }
            Subject::GrantSet(_) | Subject::Everything => true,
        }));
        if record.is_some() && !gained.is_empty() {
            let covering = self.suspensions_of_agent(id).into_iter();
            escaped.extend(covering.filter(|subject| match subject {
                Subject::GrantSet(set) => self.bypasses(set, gained.iter().copied()),
                _ => false,
            }));
        }
        let escape = |suspension| SuspensionBypass {
            suspension,
            agent: Some(id.clone()),
        };
        escaped.into_iter().map(escape).collect()
    }

    /// The suspended grant sets whose agents would get one of their audiences back through `widened`.
    fn bypasses_by_widening(
        &self,
        widened: &GrantSetName,
        gains: &[Gain],
    ) -> Vec<SuspensionBypass> {
        let is_member = |to: &Linked| match to {
            Linked::Agent(id) => {
                (self.agent(id)).is_some_and(|agent| agent.terms.grant_sets.contains(widened))
            }
            _ => false,
        };
        let is_escaped = |subject: &&Subject| {
            let Subject::GrantSet(set) = subject else {
                return false;
            };
            let grants = gains.iter().filter_map(|gain| match gain {
                Gain::Grant(grant) => Some((Some(widened), grant)),
                _ => None,
            });
            let pair = (set.min(widened).clone(), set.max(widened).clone());
            self.bypasses(set, grants)
                && (self.tables.set_pairs.contains_key(&pair)
                    || self.links_from(subject).any(is_member))
        };
        let escaped = self.tables.suspensions.keys().filter(is_escaped).cloned();
        escaped
            .map(|suspension| SuspensionBypass {
                suspension,
                agent: None,
            })
            .collect()
    }

    /// The suspensions that cover an agent, or that covered it when it was removed. The suspension
    /// of everything is not among them: nothing escapes it.
    pub(crate) fn suspensions_of_agent(&self, id: &SpiffeId) -> BTreeSet<Subject> {
        let registered = self
            .agent(id)
            .into_iter()
            .flat_map(|agent| agent.subjects());
        let linked = self.links_to(&Linked::Agent(id.clone())).cloned();
        let all = registered.chain(linked).chain([Subject::Agent(id.clone())]);
        all.filter(|subject| self.is_suspended(subject)).collect()
    }

    /// The suspensions that covered a key when it was freed, or that cover the expired registration
    /// or the stale instance that still has it.
    fn suspensions_of_key(&self, key: &KeyThumbprint) -> BTreeSet<Subject> {
        let mut all: BTreeSet<_> = self.links_to(&Linked::Key(*key)).cloned().collect();
        match (self.holder(key)).filter(|holder| self.is_replaceable(holder, self.wall_clock_ms()))
        {
            Some(Holder::Agent(id)) => all.extend(self.suspensions_of_agent(&id)),
            Some(Holder::Instance(number)) => {
                let agents = self
                    .instance(number)
                    .into_iter()
                    .map(|instance| &instance.agent);
                all.extend(agents.flat_map(|id| self.suspensions_of_agent(id)));
                all.extend(Some(number.subject()).filter(|subject| self.is_suspended(subject)));
            }
            _ => {}
        }
        all
    }

    /// Whether one of the grants reaches an audience of a suspended grant set without going through
    /// that set.
    fn bypasses<'a>(
        &self,
        set: &GrantSetName,
        mut grants: impl Iterator<Item = HeldGrant<'a>>,
    ) -> bool {
        grants.any(|(through, grant)| through != Some(set) && self.took(set, &grant.audience))
    }

    /// Whether any of an agent's grants reaches an audience of the suspended `set` without going
    /// through that set.
    pub(crate) fn terms_bypass(&self, set: &GrantSetName, terms: &AgentTerms) -> bool {
        let own = terms.grants.iter().map(|grant| (None, grant));
        let of_sets = (terms.grant_sets.iter()).flat_map(|set| self.grants_through(set));
        self.bypasses(set, own.chain(of_sets))
    }

    /// Whether a grant set has a grant for the audience, or had one at any time during its
    /// suspension. Scopes are not compared, because any grant allows a token without scopes.
    pub(crate) fn took(&self, set: &GrantSetName, audience: &AudiencePattern) -> bool {
        let subject = Subject::GrantSet(set.clone());
        let present = self.grant_set(set).into_iter().flat_map(|set| &set.grants);
        let previous = self.links_from(&subject).filter_map(|to| match to {
            Linked::Audience(audience) => Some(audience),
            _ => None,
        });
        let mut taken = present.map(|grant| &grant.audience).chain(previous);
        taken.any(|taken| taken.may_overlap(audience))
    }

    fn grants_through<'a>(&'a self, set: &'a GrantSetName) -> impl Iterator<Item = HeldGrant<'a>> {
        let grants = self.grant_set(set).into_iter().flat_map(|set| &set.grants);
        grants.map(move |grant| (Some(set), grant))
    }

    /// Whether suspending a subject stops an agent altogether, not only under one grant set.
    pub(crate) fn stops(&self, subject: &Subject, id: &SpiffeId) -> bool {
        match subject {
            Subject::Agent(other) => {
                other == id
                    || self
                        .agent(id)
                        .is_some_and(|agent| agent.templates.contains(other))
            }
            Subject::Owner(owner) => self
                .agent(id)
                .is_some_and(|agent| agent.terms.owners.contains(owner)),
            Subject::GrantSet(_) => false,
            Subject::Everything => true,
        }
    }
}
