//! An agent that was created from a template may do only what both its own record and its templates
//! allow now (law L10).
//!
//! Its record keeps the terms that it was created with. So narrowing a template changes one row,
//! however many agents it has, and widening a template gives them nothing that they never had.

use std::sync::Arc;

use chancery_credential::{Grant, RuleKind, SpiffeId, Subject};

use crate::agent::{AgentRecord, AgentSpec, AgentTerms, Limits, unlimited_last};
use crate::bounds::MAX_SWEPT_DEPENDANTS;
use crate::command::rejection::{Reason, Rejection};
use crate::directory::Connections;
use crate::principal::AgentEntry;
use crate::state::State;
use crate::transition::{Transition, refuse};

impl AgentTerms {
    /// What both these terms and a template's allow. The owners stay the agent's own.
    pub(crate) fn within(
        self: &Arc<Self>,
        template: &Self,
        connections: &Connections,
    ) -> Arc<Self> {
        let Self {
            owners,
            grants,
            grant_sets,
            limits:
                Limits {
                    rate,
                    people_only,
                    any_tenant,
                },
        } = &**self;
        let grants = grants.iter();
        let grants = grants.flat_map(|grant| parts_within(grant, &template.grants, connections));
        let is_common = |name: &&_| template.grant_sets.contains(name);
        let common = Self {
            owners: owners.clone(),
            grants: grants.collect(),
            grant_sets: grant_sets.iter().filter(is_common).cloned().collect(),
            limits: Limits {
                rate: lower_limit(*rate, template.limits.rate),
                people_only: *people_only || template.limits.people_only,
                any_tenant: *any_tenant && template.limits.any_tenant,
            },
        };
        match common == **self {
            true => Arc::clone(self),
            false => Arc::new(common),
        }
    }
}

/// The parts of `grant` that one of a template's grants allows too.
fn parts_within(grant: &Grant, template: &[Grant], connections: &Connections) -> Vec<Grant> {
    let connection = grant.connection_name();
    let record = connection.and_then(|name| connections.get(name));
    let kind = record.map_or(RuleKind::Tools, |record| record.rule_kind());
    // A pattern such as `*` opens no connection, so it has nothing in common with a grant that does.
    let comparable = template
        .iter()
        .filter(|it| it.connection_name() == connection);
    if (comparable.clone()).any(|other| other == grant || other.covers_as(grant, kind)) {
        return vec![grant.clone()];
    }
    let parts = comparable.filter_map(|other| {
        let part = grant.intersect(other, kind)?;
        let has_lost_every_scope =
            part.scopes.is_empty() && !grant.scopes.is_empty() && !other.scopes.is_empty();
        (!has_lost_every_scope).then_some(part)
    });
    parts.collect()
}

/// The lower of two limits, of which 0 means none.
fn lower_limit<T: Copy + Into<u64>>(one: T, other: T) -> T {
    std::cmp::min_by_key(one, other, |limit| unlimited_last((*limit).into()))
}

impl AgentRecord {
    /// The record with `terms`, and with an expiry no later than the template's. It is the same
    /// allocation if that changes nothing.
    pub(crate) fn limited_to(
        self: Arc<Self>,
        terms: Arc<AgentTerms>,
        template: &AgentSpec,
    ) -> Arc<Self> {
        let expires_at = lower_limit(self.expires_at, template.expires_at);
        if Arc::ptr_eq(&terms, &self.terms) && expires_at == self.expires_at {
            return self;
        }
        let mut record = Arc::unwrap_or_clone(self);
        (record.spec.terms, record.spec.expires_at) = (terms, expires_at);
        Arc::new(record)
    }
}

impl State {
    /// An agent's record as its templates limit it now. Without one of them, it has no grants.
    #[must_use]
    pub fn within_templates(&self, agent: &Arc<AgentRecord>) -> Arc<AgentRecord> {
        let mut record = Arc::clone(agent);
        for id in &agent.templates {
            let Some(template) = self.agent(id) else {
                let terms = Arc::make_mut(&mut record).spec.terms_mut();
                (terms.grants, terms.grant_sets) = Default::default();
                break;
            };
            record = self.within(record, template);
        }
        record
    }

    fn within(&self, agent: Arc<AgentRecord>, template: &AgentSpec) -> Arc<AgentRecord> {
        let terms = (agent.terms).within(&template.terms, &self.tables.connections);
        agent.limited_to(terms, template)
    }

    /// Whether an agent may do something that `template` may not.
    pub(crate) fn exceeds(&self, agent: &Arc<AgentRecord>, template: &AgentSpec) -> bool {
        !Arc::ptr_eq(&self.within(Arc::clone(agent), template), agent)
    }

    /// An agent as the [`Directory`](crate::Directory) returns it for one of its own keys.
    #[must_use]
    pub fn agent_entry(&self, id: &SpiffeId) -> Option<AgentEntry> {
        Some(AgentEntry {
            record: self.within_templates(self.agent(id)?),
            suspended: self.is_suspended(&Subject::Agent(id.clone())),
            instance: None,
        })
    }

    /// A template of the agent that is no longer registered.
    pub(crate) fn missing_template<'a>(&self, agent: &'a AgentRecord) -> Option<&'a SpiffeId> {
        agent.templates.iter().find(|id| self.agent(id).is_none())
    }

    /// The agents that have lost a template. An agent that has lost several is repeated.
    pub(crate) fn agents_without_template(&self) -> impl Iterator<Item = &SpiffeId> {
        let templates = self.tables.derived_from.iter();
        let removed = templates.filter(|(template, _)| self.agent(template).is_none());
        removed.flat_map(|(_, agents)| agents)
    }

    /// Whether an update takes something away from the agents that were created from its agent. They
    /// have their own keys and owners.
    pub(crate) fn narrows_derived_agents(&self, next: &AgentSpec) -> bool {
        let template = self.agent(&next.id);
        let Some(previous) = template.filter(|_| self.derived_from(&next.id) > 0) else {
            return false;
        };
        let mut next = next.in_order();
        next.keys.clone_from(&previous.keys);
        next.terms_mut().owners.clone_from(&previous.terms.owners);
        next.tightens(&self.within_templates(previous), self)
    }
}

impl Transition<'_> {
    /// Rejects an update that would take an agent beyond one of its templates.
    pub(crate) fn check_within_templates(&self, next: &AgentRecord) -> Result<(), Rejection> {
        for id in &next.templates {
            let Some(template) = self.state.agent(id) else {
                return refuse(Reason::AgentUnknown, id);
            };
            if self.state.exceeds(&Arc::new(next.clone()), template) {
                return refuse(Reason::TemplateExceeded, id);
            }
        }
        Ok(())
    }

    /// Drops a batch of the agents that have lost a template, and returns their number. The directory
    /// already refuses them, and their tokens ended with the template's.
    pub(crate) fn drop_agents_without_template(&mut self) -> usize {
        let agents = self.state.agents_without_template();
        let batch: Vec<_> = agents.take(MAX_SWEPT_DEPENDANTS).cloned().collect();
        let now_ms = self.now.wall_clock_ms();
        for id in &batch {
            if let Some(agent) = self.state.agent(id).cloned() {
                self.link_expired(&agent);
                self.link_limits(&agent, |state, it| state.is_limited(it, now_ms));
                self.drop_agent(&agent, !self.is_renewable(&agent));
            }
        }
        batch.len()
    }
}
