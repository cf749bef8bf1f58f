//! Registering, updating and removing agents.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chancery_credential::{OwnerName, Revision, SpiffeId, Subject};

use crate::agent::{AgentRecord, AgentSpec};
use crate::bounds::MAX_AGENTS_AT_ONCE;
use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::state::key_holders::Holder;
use crate::state::row::{Row, RowKey};
use crate::suspension::link::Linked;
use crate::transition::{TargetState, Transition};

impl Transition<'_> {
    /// Registers an agent. If its id belonged to a removed agent, that agent's tokens stay revoked
    /// and its suspension still applies.
    pub(crate) fn register_agent(&mut self, spec: &AgentSpec) -> Result<Answer, Rejection> {
        if self.state.agent(&spec.id).is_none() {
            self.check_agent(spec)?;
            self.put_new_agent(spec, Box::default());
        } else {
            self.check_registration(spec)?;
            self.put_registration(spec, Box::default());
        }
        Ok(Answer::Agent(spec.id.clone()))
    }

    /// Registers all of the agents or none. A rejection names the agent that caused it.
    pub(crate) fn register_agents(&mut self, specs: &[AgentSpec]) -> Result<Answer, Rejection> {
        if specs.is_empty() || specs.len() > MAX_AGENTS_AT_ONCE {
            return Err(Rejection::new(Reason::AgentsCount, specs.len()));
        }
        let (mut ids, mut holders) = (BTreeSet::new(), BTreeMap::new());
        for spec in specs {
            self.check_registration(spec)
                .map_err(|rejection| rejection.of_agent(&spec.id))?;
            if !ids.insert(&spec.id) {
                return Err(Rejection::new(Reason::AgentTwice, &spec.id));
            }
            for key in &spec.keys {
                let other = holders.insert(key, &spec.id);
                if let Some(other) = other.filter(|other| **other != spec.id) {
                    let both = format_args!("{key} (agents {other} and {})", spec.id);
                    return Err(Rejection::new(Reason::KeyTwice, both));
                }
            }
        }
        // A dry run needs only the checks above.
        if matches!(self.state, TargetState::Live(_)) {
            for spec in specs {
                self.put_registration(spec, Box::default());
            }
        }
        Ok(Answer::Nothing)
    }

    fn check_registration(&self, spec: &AgentSpec) -> Result<(), Rejection> {
        let own = Holder::Agent(spec.id.clone());
        if self.state.agent(&spec.id).is_some() && !self.is_replaceable(&own) {
            return Err(Rejection::new(Reason::AgentExists, &spec.id));
        }
        self.check_agent(spec)
    }

    pub(crate) fn put_registration(&mut self, spec: &AgentSpec, templates: Box<[SpiffeId]>) {
        self.expire(&Holder::Agent(spec.id.clone()));
        self.put_new_agent(spec, templates);
    }

    fn put_new_agent(&mut self, spec: &AgentSpec, templates: Box<[SpiffeId]>) {
        if self.state.is_removed(&spec.id) {
            self.unlink(Subject::Agent(spec.id.clone()), Linked::Removal);
        }
        let record = AgentRecord {
            spec: spec.in_order(),
            registered_at: self.revision,
            changed_at: self.revision,
            templates,
        };
        self.keys_changed(&record.keys);
        self.put_agent(record);
    }

    pub(crate) fn update_agent(
        &mut self,
        spec: &AgentSpec,
        keep_tokens: bool,
        changed_at: Option<Revision>,
    ) -> Result<Answer, Rejection> {
        let previous = self.known_agent(&spec.id)?;
        if changed_at.is_some_and(|changed_at| changed_at != previous.changed_at) {
            return Err(Rejection::new(Reason::AgentChanged, &spec.id));
        }
        self.check_agent(spec)?;
        let next = AgentRecord {
            spec: spec.in_order(),
            registered_at: previous.registered_at,
            changed_at: self.revision,
            templates: previous.templates.clone(),
        };
        let ends_dependants = self.state.ends_dependants();
        if ends_dependants {
            self.check_within_templates(&next)?;
        }
        let previous = match ends_dependants {
            true => self.state.within_templates(&previous),
            false => previous,
        };
        let narrows_derived = ends_dependants && self.state.narrows_derived_agents(spec);
        let narrowed = next.tightens(&previous, &self.state);
        let only_grants = narrowed && !next.tightens_beyond_grants(&previous, &self.state);
        let (lost, gained) = (
            missing(&previous.keys, &next.keys),
            missing(&next.keys, &previous.keys),
        );
        self.keys_changed(&lost);
        self.keys_changed(&gained);
        self.link_keys(&spec.id, &lost);
        self.note_removed_keys(&spec.id, &lost);
        let joined = missing(&next.terms.owners, &previous.terms.owners);
        let left = missing(&previous.terms.owners, &next.terms.owners);
        self.put_agent(next);

        let is_suspended = |it: &OwnerName| self.state.is_suspended(&Subject::Owner(it.clone()));
        if joined.iter().chain(&left).any(is_suspended) {
            self.drop_enrolments_of(&spec.id);
        }
        // Existing tokens do not name the new owners, so link them to those owners or revoke them.
        let revokes = narrowed && !keep_tokens
            || !(joined.into_iter()).all(|owner| self.link_tokens(Subject::Owner(owner), &spec.id));
        if revokes {
            let subject = Subject::Agent(spec.id.clone());
            match narrows_derived && !keep_tokens {
                true => self.revoke_all_under(&subject),
                false => self.revoke_tokens_of(subject),
            }
            if only_grants {
                self.emit(Event::OnlyGrantsNarrowed);
            }
        }
        if narrowed {
            self.emit(Event::AuthorizationLost);
        }
        Ok(Answer::TokensRevoked(revokes))
    }

    pub(crate) fn remove_agent(&mut self, id: &SpiffeId) -> Result<Answer, Rejection> {
        let previous = self.known_agent(id)?;
        self.note_removed_keys(id, &previous.keys);
        let (actor, now_ms) = (self.actor, self.now.wall_clock_ms());
        self.link_limits(&previous, |state, it| {
            state.binding_limit(actor, it, now_ms).is_some()
        });
        self.drop_agent(&previous, true);
        let subject = Subject::Agent(id.clone());
        // Federated clusters ask which of their instances' agents were removed.
        if self.state.ends_dependants() && !self.state.tables.trust_domains.is_empty() {
            self.link(subject.clone(), Linked::Removal);
        }
        if self.state.ends_dependants() && self.state.derived_from(id) > 0 {
            self.revoke_all_under(&subject);
            self.drop_agents_without_template();
        } else {
            self.revoke_tokens_of(subject);
        }
        self.emit(Event::AuthorizationLost);
        Ok(Answer::Nothing)
    }

    /// Drops a registration. If `is_final`, no template registers the agent again.
    pub(crate) fn drop_agent(&mut self, agent: &AgentRecord, is_final: bool) {
        let id = &agent.id;
        self.link_agent(id, &agent.keys);
        if is_final && (!agent.templates.is_empty() || self.state.templates_for(id).count() > 0) {
            self.link(Subject::Agent(id.clone()), Linked::Removal);
        }
        self.erase(RowKey::Agent(id.clone()));
        self.emit(Event::AgentChanged(id.clone()));
        self.keys_changed(&agent.keys);
    }

    fn drop_enrolments_of(&mut self, agent: &SpiffeId) {
        for secret in self.state.tables.enrolments_of(agent).collect::<Vec<_>>() {
            self.erase(RowKey::Enrolment(secret));
        }
    }

    fn known_agent(&self, id: &SpiffeId) -> Result<Arc<AgentRecord>, Rejection> {
        let record = self.state.agent(id).cloned();
        record.ok_or_else(|| Rejection::new(Reason::AgentUnknown, id))
    }

    pub(crate) fn put_agent(&mut self, record: AgentRecord) {
        let id = record.id.clone();
        self.forget_removed_keys(&record.keys);
        self.unlink_tombstones(&record);
        self.put(Row::Agent(Arc::new(record)));
        self.emit(Event::AgentChanged(id));
    }
}

/// The items of `list` that `other` lacks.
fn missing<T: Clone + PartialEq>(list: &[T], other: &[T]) -> Vec<T> {
    let missing = list.iter().filter(|item| !other.contains(item));
    missing.cloned().collect()
}
