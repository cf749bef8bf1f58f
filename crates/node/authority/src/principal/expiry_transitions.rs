//! Expired registrations.

use std::sync::Arc;

use chancery_credential::Subject;

use crate::agent::AgentRecord;
use crate::bounds::{MAX_EXPIRED_PER_COMMAND, SWEPT_ROWS};
use crate::command::event::{Answer, Event};
use crate::state::key_holders::Holder;
use crate::state::row::RowKey;
use crate::transition::Transition;

impl Transition<'_> {
    /// Drops registrations that have expired, the earliest first. If there are none, it continues
    /// with the agents and instances that have lost their source.
    pub(crate) fn expire_registrations(&mut self) -> Answer {
        let ended = self.state.ended().take(MAX_EXPIRED_PER_COMMAND);
        let ended: Vec<_> = ended.cloned().collect();
        let most_links = self.state.tables.links.len().saturating_add(SWEPT_ROWS);
        let mut count = 0_u32;
        for holder in &ended {
            if self.state.tables.links.len() >= most_links {
                break;
            }
            self.expire(holder);
            count += 1;
        }
        if count == 0 && self.state.ends_dependants() {
            count = u32::try_from(self.sweep_dependants()).unwrap_or(u32::MAX);
        }
        if count > 0 {
            self.emit(Event::AuthorizationLost);
        }
        Answer::Expired(count)
    }

    /// Handles one batch of the first kind that has any, and returns its size.
    fn sweep_dependants(&mut self) -> usize {
        let sweeps = [
            Self::record_rules_of_older_instances,
            Self::drop_agents_without_template,
            Self::drop_instances_without_rule,
        ];
        let mut sizes = sweeps.into_iter().map(|sweep| sweep(self));
        sizes.find(|size| *size > 0).unwrap_or(0)
    }

    /// Whether a template may register the agent again after it expires: only if the agent was
    /// created from a template and never updated, so that no operator's change is undone.
    pub(crate) fn is_renewable(&self, agent: &AgentRecord) -> bool {
        let templates = self.state.templates_for(&agent.id);
        let mut templates = templates.filter_map(|id| self.state.agent(id));
        agent.changed_at == agent.registered_at
            && (!agent.templates.is_empty() || templates.any(|template| agent.is_copy_of(template)))
    }

    fn note_expiry(&mut self, agent: &AgentRecord) {
        self.link_expired(agent);
        // An operator could remove an agent by shortening its expiry, so keep its limits linked to
        // the id.
        if agent.changed_at != agent.registered_at {
            let now_ms = self.now.wall_clock_ms();
            self.link_limits(agent, |state, it| state.is_limited(it, now_ms));
        }
        // The agent's tokens have expired, and a revocation ends its open streams at once.
        if self.state.has_gateways() {
            self.revoke_tokens_of(Subject::Agent(agent.id.clone()));
        }
    }

    /// Drops the expired agent or operator, or the stale instance, that `holder` names, if it
    /// exists.
    pub(crate) fn expire(&mut self, holder: &Holder) {
        match holder {
            Holder::Agent(id) => {
                if let Some(agent) = self.state.agent(id).map(Arc::clone) {
                    self.note_expiry(&agent);
                    self.drop_agent(&agent, !self.is_renewable(&agent));
                }
            }
            Holder::Operator(name) => {
                if let Some(operator) = self.state.operator(name).map(Arc::clone) {
                    self.erase(RowKey::Operator(name.clone()));
                    self.emit(Event::OperatorChanged(name.clone()));
                    self.keys_changed(&operator.keys);
                }
            }
            Holder::Login(key) => self.log_out(*key),
            // Services and nodes never expire.
            Holder::Service(_) | Holder::Node(_) => {}
            Holder::Instance(_) => self.drop_stale_instance(holder),
        }
    }
}
