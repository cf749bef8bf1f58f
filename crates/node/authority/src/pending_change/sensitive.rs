//! Which gains affect a sensitive audience, and therefore need two-person approval.

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_credential::{
    Audience, AudiencePattern, ConnectionName, Grant, GrantSetName, SpiffeId,
};

use crate::access::gains::{Gain, Grantee};
use crate::agent::AgentTerms;
use crate::command::Command;
use crate::identity_provider::rule::ProviderRule;
use crate::state::State;

/// The state as two-person approval sees it. That is the current state together with every pending
/// change: otherwise one operator could join a grant set while its sensitive grant waits, and gain
/// it when somebody else approves.
pub struct Sensitivity<'a> {
    state: &'a State,
    pending: Vec<&'a Command>,
    sensitive: Vec<&'a AudiencePattern>,
}

impl State {
    /// Builds the view that decides which gains need two-person approval at wall clock time
    /// `now_ms`.
    #[must_use]
    pub fn sensitivity(&self, now_ms: u64) -> Sensitivity<'_> {
        let pending = self
            .all_pending()
            .filter(|pending| !pending.has_ended(now_ms));
        let pending: Vec<_> = pending.map(|pending| &pending.command).collect();
        let proposed = pending.iter().filter_map(|command| match command {
            Command::SetSettings(change) => change.sensitive.as_ref(),
            _ => None,
        });
        let present = self.settings().map(|settings| &settings.sensitive);
        Sensitivity {
            state: self,
            sensitive: present.into_iter().chain(proposed).flatten().collect(),
            pending,
        }
    }
}

impl<'a> Sensitivity<'a> {
    /// Whether a gain widens access to a sensitive audience.
    #[must_use]
    pub fn is_sensitive(&self, grantee: &Grantee, gain: &Gain) -> bool {
        let overlaps = |audience: &AudiencePattern| {
            (self.sensitive.iter()).any(|sensitive| sensitive.may_overlap(audience))
        };
        let is_at = |connection: &ConnectionName| {
            let audience = format!("connection:{connection}").parse();
            audience.ok().is_none_or(|it| overlaps(&it))
        };
        match (grantee, gain) {
            (Grantee::Audience(audience), Gain::Onward(rule)) => {
                let mut reached = self
                    .reached_from(&rule.audience)
                    .into_iter()
                    .chain([audience]);
                reached.any(|it| overlaps(&it.clone().into()))
            }
            (_, Gain::Audience(audience)) | (Grantee::Audience(audience), _) => {
                overlaps(&audience.clone().into())
            }
            // An agent that may introspect a sensitive audience's tokens is itself sensitive. So
            // require approval for changes that give it more access or let others act as it, such
            // as a higher rate or a new key.
            (
                Grantee::Agent { id, .. },
                Gain::Registration
                | Gain::Key(_)
                | Gain::EnrolmentSecret
                | Gain::Owner(_)
                | Gain::Rate(_)
                | Gain::WithoutPerson
                | Gain::Expiry(_),
            ) if self
                .audiences_naming(id)
                .any(|it| overlaps(&it.clone().into())) =>
            {
                true
            }
            (Grantee::Budget(key), _) => match key.connection.name() {
                Some(name) => is_at(name),
                None => {
                    self.state
                        .connections()
                        .any(|it| self.state.is_model_api(&it.name) && is_at(&it.name))
                        || self.pending.iter().any(|command| match command {
                            Command::PutConnection { connection, .. } => {
                                connection.spec.kind().is_model_api()
                                    && is_at(&connection.spec.name)
                            }
                            Command::PutPrices(list) => is_at(&list.connection),
                            _ => false,
                        })
                }
            },
            (Grantee::Prices(name), _) => is_at(name),
            (Grantee::Service { audiences, .. }, _) => {
                audiences.iter().any(|it| overlaps(&it.clone().into()))
            }
            _ => (self.reach(grantee, gain).iter()).any(|grant| overlaps(&grant.audience)),
        }
    }

    /// The grants that a gain makes usable or extends. For a new key, for example, these are all of
    /// the agent's grants.
    #[must_use]
    pub fn reach<'b>(&'b self, grantee: &'b Grantee, gain: &'b Gain) -> Vec<&'b Grant> {
        match gain {
            Gain::Grant(grant) => vec![grant],
            Gain::GrantSet(name) => self.grants_of_set(name),
            Gain::Rule(rule) => self.grants_of_rule(rule),
            Gain::Key(_)
            | Gain::EnrolmentSecret
            | Gain::Owner(_)
            | Gain::Rate(_)
            | Gain::WithoutPerson
            | Gain::AnyTenant
            | Gain::Expiry(_) => match grantee {
                Grantee::Agent { id, after, .. } => {
                    // An update drops the agent's pending updates, but a new enrolment secret does
                    // not, so their grants count for it.
                    let pending = self.pending_terms(id);
                    let pending = pending.filter(|_| *gain == Gain::EnrolmentSecret);
                    let terms = std::iter::once(after).chain(pending);
                    terms.flat_map(|terms| self.grants_of(terms)).collect()
                }
                Grantee::GrantSet(name) => self.grants_of_set(name),
                _ => Vec::new(),
            },
            // Losing an owner frees the agent from that owner's budgets, so the affected grants are
            // those for connections where the owner has a budget. If the owner is a tenant, all
            // grants are affected, because the agent's tokens get different claims.
            Gain::LeavesOwner(owner) => {
                let Grantee::Agent { after, .. } = grantee else {
                    return Vec::new();
                };
                let is_limited = |name: &str| self.state.has_owner_budget(owner, name);
                let mut grants = self.grants_of(after);
                grants.retain(|grant| {
                    self.state.is_tenant(owner) || grant.connection_name().is_some_and(is_limited)
                });
                grants
            }
            // A registration's grants are gains of their own.
            Gain::Registration
            | Gain::LeavesGrantSet(_)
            | Gain::Role(_)
            | Gain::AllOwners
            | Gain::Onward(_)
            | Gain::Audience(_)
            | Gain::Setting { .. } => Vec::new(),
        }
    }

    /// Returns `first` and every audience that can be reached from it by following onward
    /// delegation rules, including the rules in pending changes.
    fn reached_from<'b>(&'b self, first: &'b Audience) -> BTreeSet<&'b Audience> {
        let (mut reached, mut next) = (BTreeSet::new(), vec![first]);
        while let Some(from) = next.pop() {
            if !reached.insert(from) {
                continue;
            }
            let proposed = self.pending.iter().filter_map(|command| match command {
                Command::PutAudience {
                    audience,
                    token_rules,
                    ..
                } if audience == from => Some(token_rules),
                _ => None,
            });
            let rules = proposed.chain(self.state.audience(from).map(|it| &it.token_rules));
            next.extend(rules.flat_map(|it| it.onward()).map(|it| &it.audience));
        }
        reached
    }

    fn audiences_naming(&self, id: &SpiffeId) -> impl Iterator<Item = &Audience> {
        let proposed = self
            .pending
            .iter()
            .filter_map(move |command| match command {
                Command::PutAudience {
                    audience,
                    agent: Some(Some(agent)),
                    ..
                } if agent == id => Some(audience),
                _ => None,
            });
        self.state.audiences_naming(id).chain(proposed)
    }

    fn grants_of<'b>(&'b self, terms: &'b AgentTerms) -> Vec<&'b Grant> {
        let of_sets = (terms.grant_sets.iter()).flat_map(|name| self.grants_of_set(name));
        terms.grants.iter().chain(of_sets).collect()
    }

    fn grants_of_set(&self, set: &GrantSetName) -> Vec<&'a Grant> {
        let present = self.state.grant_set(set).map(|set| &*set.grants);
        let proposed = self.pending.iter().filter_map(|command| match command {
            Command::PutGrantSet { name, grants, .. } if name == set => Some(&**grants),
            _ => None,
        });
        present.into_iter().chain(proposed).flatten().collect()
    }

    /// The grants of the agent, the template or the people that a rule names.
    fn grants_of_rule(&self, rule: &ProviderRule) -> Vec<&Grant> {
        if let Some(people) = &rule.people {
            return self.grants_of_set(&people.grant_set);
        }
        let ids = rule.agent.parse().into_iter().chain(rule.like.clone());
        let agents = ids.filter_map(|id: SpiffeId| self.state.agent(&id));
        agents
            .flat_map(|agent| self.grants_of(&agent.terms))
            .collect()
    }

    fn pending_terms<'b>(&'b self, id: &'b SpiffeId) -> impl Iterator<Item = &'b Arc<AgentTerms>> {
        self.pending
            .iter()
            .filter_map(move |command| match command {
                Command::UpdateAgent { spec, .. } if spec.id == *id => Some(&spec.terms),
                _ => None,
            })
    }
}
