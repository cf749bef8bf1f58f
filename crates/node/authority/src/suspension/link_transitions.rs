//! Keeps a suspension attached to entries that are removed from the registry during the suspension.

use std::sync::Arc;

use chancery_credential::{Grant, GrantSetName, KeyThumbprint, SpiffeId, Subject};

use crate::agent::AgentRecord;
use crate::bounds::{LONGEST_STREAM_MS, MAX_KEPT_TOKEN_LINKS, TOMBSTONE_MS};
use crate::identity_provider::{IdentityProviderRecord, IdentityProviderSpec, ProviderKeySource};
use crate::state::State;
use crate::state::row::{Row, RowKey};
use crate::suspension::bypass::SuspensionBypass;
use crate::suspension::link::{Link, Linked};
use crate::transition::Transition;

/// The longest budget period. No throttle lasts longer.
const LONGEST_LIMIT_MS: u64 = 31 * 24 * 3_600_000;

impl Transition<'_> {
    pub(crate) fn link(&mut self, subject: Subject, to: Linked) {
        self.put(Row::Link(Box::new(Link { subject, to }), 0));
    }

    pub(crate) fn unlink(&mut self, subject: Subject, to: Linked) {
        let link = Link { subject, to };
        if self.state.tables.links.contains_key(&link) {
            self.erase(RowKey::Link(Box::new(link)));
        }
    }

    /// Links keys that an agent loses to the suspensions that cover the agent.
    pub(crate) fn link_keys(&mut self, agent: &SpiffeId, keys: &[KeyThumbprint]) {
        for subject in self.state.suspensions_of_agent(agent) {
            for key in keys {
                self.link(subject.clone(), Linked::Key(*key));
            }
        }
    }

    /// Remembers the keys that an operator takes from a suspended agent.
    pub(crate) fn note_removed_keys(&mut self, agent: &SpiffeId, keys: &[KeyThumbprint]) {
        if self.state.is_suspended(&Subject::Everything)
            || !self.state.suspensions_of_agent(agent).is_empty()
        {
            for key in keys {
                self.link(Subject::Agent(agent.clone()), Linked::RemovedKey(*key));
            }
        }
    }

    /// Deletes the `RemovedKey` links of keys that are being registered to an agent again.
    pub(crate) fn forget_removed_keys(&mut self, keys: &[KeyThumbprint]) {
        for key in keys {
            if let Some(agent) = self.state.removed_key_of(key).cloned() {
                self.unlink(Subject::Agent(agent), Linked::RemovedKey(*key));
            }
        }
    }

    /// Links an agent that is about to be removed, and its keys, to the suspensions that cover it.
    pub(crate) fn link_agent(&mut self, agent: &SpiffeId, keys: &[KeyThumbprint]) {
        self.link_keys(agent, keys);
        let mut suspensions = self.state.suspensions_of_agent(agent);
        // The agent's own suspension applies to its id without a link.
        suspensions.remove(&Subject::Agent(agent.clone()));
        for subject in suspensions {
            self.link(subject, Linked::Agent(agent.clone()));
        }
    }

    /// Links the audiences that a suspended grant set loses when its grants become `next`.
    pub(crate) fn link_audiences(&mut self, name: &GrantSetName, next: &[Grant]) {
        let subject = Subject::GrantSet(name.clone());
        let set = self.state.grant_set(name).cloned();
        let set = set.filter(|_| self.state.is_suspended(&subject));
        for Grant { audience, .. } in set.iter().flat_map(|set| &set.grants) {
            if !next.iter().any(|grant| grant.audience == *audience) {
                self.link(subject.clone(), Linked::Audience(audience.clone()));
            }
        }
    }

    /// Makes a later suspension of `subject` revoke the tokens that an agent has now. Returns
    /// `false` if that is not possible, and the tokens have to be revoked at once.
    pub(crate) fn link_tokens(&mut self, subject: Subject, agent: &SpiffeId) -> bool {
        let is_full = self.state.links_from(&subject).count() >= MAX_KEPT_TOKEN_LINKS;
        // Tokens that do not name the subject would not count against its limits.
        let is_limited = self.state.is_limited(&subject, self.now.wall_clock_ms());
        if is_full || is_limited || self.state.is_suspended(&subject) {
            return false;
        }
        self.link_for(
            subject,
            Linked::Tokens(agent.clone()),
            self.longest_use_ms(),
        );
        true
    }

    /// Revokes all tokens of the agents that joined `subject` and kept tokens which do not name it.
    pub(crate) fn revoke_kept_tokens(&mut self, subject: &Subject) {
        let kept = self.state.links_from(subject).filter_map(|to| match to {
            Linked::Tokens(agent) => Some(agent.clone()),
            _ => None,
        });
        for agent in kept.collect::<Vec<_>>() {
            self.revoke_tokens_of(Subject::Agent(agent.clone()));
            self.unlink(subject.clone(), Linked::Tokens(agent));
        }
    }

    /// How long a token that exists now, or a stream that it opens, can be in use.
    fn longest_use_ms(&self) -> u64 {
        self.state
            .longest_expiry_ms()
            .saturating_add(LONGEST_STREAM_MS)
    }

    pub(crate) fn link_for(&mut self, subject: Subject, to: Linked, duration_ms: u64) {
        let ends_ms = self.now.log_ms.saturating_add(duration_ms);
        self.put(Row::Link(Box::new(Link { subject, to }), ends_ms));
    }

    /// Remembers an expired agent, so that it can still be suspended by name, also by its team.
    pub(crate) fn link_expired(&mut self, agent: &AgentRecord) {
        // A federated cluster must learn of a template's removal even after a long outage.
        let is_reported = self.state.ends_dependants()
            && !self.state.tables.trust_domains.is_empty()
            && self.state.missing_template(agent).is_some();
        let duration_ms = match is_reported {
            true => TOMBSTONE_MS,
            false => self.longest_use_ms(),
        };
        let to = Linked::expired(&agent.id);
        for owner in &agent.terms.owners {
            self.link_for(Subject::Owner(owner.clone()), to.clone(), duration_ms);
        }
    }

    /// Links a dropped agent's id to each of its owners and templates for which `binds` is true, so
    /// that their limits still cover the id.
    pub(crate) fn link_limits(
        &mut self,
        agent: &AgentRecord,
        binds: impl Fn(&State, &Subject) -> bool,
    ) {
        // The first subject is the agent, whose own limits apply to the id anyway.
        for subject in agent.subjects().skip(1) {
            if binds(&self.state, &subject) {
                self.link_for(subject, Linked::limited(&agent.id), LONGEST_LIMIT_MS);
            }
        }
    }

    /// Removes the tombstones of an id that is registered again. Those of limits that still cover it
    /// stay, or a registration that expires at once would clear them.
    pub(crate) fn unlink_tombstones(&mut self, agent: &AgentRecord) {
        if self.state.tables.links.is_empty() {
            return;
        }
        for to in [Linked::expired(&agent.id), Linked::limited(&agent.id)] {
            for subject in self.state.links_to(&to).cloned().collect::<Vec<_>>() {
                if matches!(to, Linked::Expired(_))
                    || !agent.subjects().any(|other| other == subject)
                {
                    self.unlink(subject, to.clone());
                }
            }
        }
    }

    /// Removes the links of a subject that is resumed.
    pub(crate) fn unlink_suspension(&mut self, subject: &Subject) {
        let links = self.state.links_from(subject);
        let links = links.filter(|to| to.ends_with_suspension());
        for to in links.cloned().collect::<Vec<_>>() {
            self.unlink(subject.clone(), to);
        }
    }

    /// Releases an agent and its keys from a suspension, as an operator who may resume it decided.
    pub(crate) fn release(&mut self, SuspensionBypass { suspension, agent }: SuspensionBypass) {
        let Some(agent) = agent else {
            return;
        };
        let keys = self.state.agent(&agent).map(|record| record.keys.clone());
        for key in keys.unwrap_or_default() {
            self.unlink(suspension.clone(), Linked::Key(key));
        }
        self.unlink(suspension, Linked::Agent(agent));
    }

    /// Keeps a provider's rules that are replaced by `next` or removed, if a suspension depends on
    /// the names that they give. Drops the previous rules on which none depends any more.
    pub(crate) fn keep_rules(
        &mut self,
        before: &IdentityProviderSpec,
        next: Option<&IdentityProviderSpec>,
    ) {
        if next.is_some_and(|next| next.extends(before)) {
            return;
        }
        let state = &*self.state;
        let (needed, obsolete): (Vec<_>, Vec<_>) =
            (state.tables.previous_identity_providers.values()).partition(|previous| {
                (state.suspensions_named_by(&previous.spec))
                    .any(|(_, since)| since < previous.changed_at)
            });
        // The first rules that were replaced during a suspension are those under which it began.
        let is_needed = state.suspensions_named_by(before).any(|(subject, since)| {
            !needed.iter().any(|previous| {
                previous.spec.name == before.name
                    && previous.spec.issuer == before.issuer
                    && since < previous.changed_at
                    && state.may_lead_to(&previous.spec, subject)
            })
        });
        for revision in obsolete
            .iter()
            .map(|rules| rules.changed_at)
            .collect::<Vec<_>>()
        {
            self.erase(RowKey::PreviousIdentityProvider(revision));
        }
        if is_needed {
            let (url, roots) = Default::default();
            self.put(Row::PreviousIdentityProvider(Arc::new(
                IdentityProviderRecord {
                    spec: IdentityProviderSpec {
                        keys: ProviderKeySource::Fetched { url, roots },
                        ..before.clone()
                    },
                    changed_at: self.revision,
                    asked_ms: 0,
                },
            )));
        }
    }
}
