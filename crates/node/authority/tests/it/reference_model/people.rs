//! The rules and effects of changes to operators and services, for the reference model.

use std::collections::BTreeSet;

use chancery_authority::{
    Actor, KeyChange, OperatorChange, OperatorSpec, Reason, Role, ServiceChange,
};
use chancery_credential::KeyThumbprint;

use super::{
    model::{ReferenceModel, Refusals},
    rules::refuse,
};

fn removes_foreign_key(previous: &[KeyThumbprint], change: &KeyChange) -> bool {
    change.removed.iter().any(|key| !previous.contains(key))
}

fn keys_after(previous: &[KeyThumbprint], change: &KeyChange) -> Vec<KeyThumbprint> {
    let mut keys = previous.to_vec();
    keys.retain(|key| !change.removed.contains(key));
    let new = change.added.iter().filter(|key| !keys.contains(key));
    let new: BTreeSet<_> = new.copied().collect();
    keys.extend(new);
    keys
}

impl ReferenceModel {
    pub fn update_operator(
        &mut self,
        change: &OperatorChange,
        asked_ms: u64,
    ) -> Result<(), Refusals> {
        let name = &change.name;
        let Some(previous) = self.operators.get(name).cloned() else {
            return refuse(&[(true, Reason::OperatorUnknown)]);
        };
        let mut spec = previous.clone();
        spec.roles = change.roles.unwrap_or(previous.roles);
        spec.expires_at = change.expires_at.unwrap_or(previous.expires_at);
        spec.keys = keys_after(&previous.keys, &change.keys);
        let lasts = |operator: &OperatorSpec| {
            operator.roles.contains(Role::Admin) && operator.expires_at == 0
        };
        let others = self.operators.values().filter(|other| other.name != *name);
        let kept = lasts(&spec) || others.into_iter().any(lasts);
        let stands = self.operators_asked.get(name).copied().unwrap_or(0);
        let mut broken = self.key_rules(&spec.keys, Some(Actor::Operator(name.clone())));
        broken.push((asked_ms < stands, Reason::AskedBefore));
        broken.push((
            removes_foreign_key(&previous.keys, &change.keys),
            Reason::KeyNotTheirs,
        ));
        broken.push((self.has_ended(spec.expires_at), Reason::ExpiryPast));
        broken.push((!kept, Reason::LastKeeper));
        refuse(&broken)?;
        self.free_keys(&spec.keys);
        self.operators.insert(name.clone(), spec);
        let asked = asked_ms.max(self.time_ms.saturating_sub(2_000)).max(stands);
        self.operators_asked.insert(name.clone(), asked);
        Ok(())
    }

    pub fn update_service(
        &mut self,
        change: &ServiceChange,
        asked_ms: u64,
    ) -> Result<(), Refusals> {
        let name = &change.name;
        let Some(previous) = self.services.get(name).cloned() else {
            return refuse(&[(true, Reason::ServiceUnknown)]);
        };
        let mut spec = previous.clone();
        spec.keys = keys_after(&previous.keys, &change.keys);
        spec.audiences = (change.audiences.clone()).unwrap_or(previous.audiences);
        let stands = self.services_asked.get(name).copied().unwrap_or(0);
        let mut broken = self.key_rules(&spec.keys, Some(Actor::Service(name.clone())));
        broken.push((asked_ms < stands, Reason::AskedBefore));
        broken.push((
            removes_foreign_key(&previous.keys, &change.keys),
            Reason::KeyNotTheirs,
        ));
        refuse(&broken)?;
        self.free_keys(&spec.keys);
        self.services.insert(name.clone(), spec);
        let asked = asked_ms.max(self.time_ms.saturating_sub(2_000)).max(stands);
        self.services_asked.insert(name.clone(), asked);
        Ok(())
    }

    /// Drops the expired registrations that have one of these keys.
    pub fn free_keys(&mut self, keys: &[KeyThumbprint]) {
        self.drop_expired(|own| own.iter().any(|key| keys.contains(key)));
    }

    /// Drops the expired registrations whose keys `which` selects.
    pub fn drop_expired(&mut self, which: impl Fn(&[KeyThumbprint]) -> bool) {
        for agent in self.agents.clone().values() {
            if self.has_lapsed(agent) && which(&agent.keys) {
                self.drop_agent(&agent.id);
            }
        }
        for operator in self.operators.clone().values() {
            if self.has_ended(operator.expires_at) && which(&operator.keys) {
                self.operators.remove(&operator.name);
            }
        }
    }

    pub fn key_rules(&self, keys: &[KeyThumbprint], own: Option<Actor>) -> Vec<(bool, Reason)> {
        let own = own.map(|own| own.to_string());
        let is_freed = |key| {
            let (mut agents, mut operators) = (self.agents.values(), self.operators.values());
            agents.any(|it| it.keys.contains(key) && self.has_lapsed(it))
                || operators.any(|it| it.keys.contains(key) && self.has_ended(it.expires_at))
        };
        let taken =
            |key| self.holder(key).is_some_and(|holder| Some(holder) != own) && !is_freed(key);
        vec![
            (keys.iter().any(taken), Reason::KeyInUse),
            (keys.is_empty() || keys.len() > 8, Reason::KeysCount),
        ]
    }
}
