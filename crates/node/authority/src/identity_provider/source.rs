//! An instance ends with the identity provider's rule that enrolled it (law L10).
//!
//! The instance stores the rule's hash, and counts as absent once no provider has that rule. A removal
//! therefore takes effect at once, and the leader can drop the rows afterwards, in batches.

use std::collections::{BTreeMap, BTreeSet};

use chancery_credential::{InstanceNumber, SecretHash, SpiffeId, Subject};

use crate::bounds::{MAX_EXPIRED_PER_COMMAND, MAX_SWEPT_DEPENDANTS};
use crate::command::event::Event;
use crate::identity_provider::IdentityProviderSpec;
use crate::identity_provider::rule::{ProviderClaim, ProviderRule};
use crate::instance::InstanceRecord;
use crate::sso::ACCOUNT;
use crate::state::State;
use crate::state::encoding::{Canonical, canonical_hash};
use crate::state::key_holders::Holder;
use crate::transition::Transition;

/// What an identity provider's instance depends on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstanceSource {
    /// The hash of the rule that enrolled the instance. An instance from before version 27 has the
    /// hashes of all rules that could have, and ends with any of them.
    pub rules: Box<[SecretHash]>,
    /// The hash of its token's issuer and subject, if the token names no pod, job or machine. While
    /// the instance is suspended, no token with that identity enrols.
    pub identity: Option<SecretHash>,
    /// The template of its agent, or else the agent. Revoking that subject's tokens covers the
    /// instance's, so the removal of a rule need not read its instances.
    pub covered_by: SpiffeId,
}

/// The instances of one rule, by [`InstanceSource::covered_by`]. No set is empty.
pub(crate) type RuleInstances = BTreeMap<SpiffeId, BTreeSet<InstanceNumber>>;

impl InstanceSource {
    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self {
            rules,
            identity,
            covered_by,
        } = self;
        out.text("source");
        out.list(rules, |out, rule| out.fixed(rule.as_bytes()));
        out.list(identity.as_slice(), |out, it| out.fixed(it.as_bytes()));
        out.text(covered_by.as_str());
    }
}

impl InstanceRecord {
    /// See [`InstanceSource::rules`].
    pub(crate) fn rules(&self) -> &[SecretHash] {
        self.source.as_ref().map_or(&[], |source| &source.rules)
    }

    /// Whether all rules that the instance depends on are among `existing`.
    pub(crate) fn has_rules(&self, existing: &BTreeSet<SecretHash>) -> bool {
        self.rules().iter().all(|rule| existing.contains(rule))
    }
}

impl IdentityProviderSpec {
    /// The rules that enrol instances, each with its hash.
    pub(crate) fn enrolment_rules(&self) -> impl Iterator<Item = (SecretHash, &ProviderRule)> {
        let rules = self.rules.iter();
        let rules = rules.filter(|rule| rule.people.is_none() && rule.operators.is_none());
        rules.map(|rule| (self.enrolment_rule_hash(rule), rule))
    }

    /// Covers whom a rule admits, and as which agent. The rule's position, its lifetime and the
    /// provider's keys can change without ending an instance.
    pub(super) fn enrolment_rule_hash(&self, rule: &ProviderRule) -> SecretHash {
        canonical_hash(|out| {
            out.text(self.name.as_str());
            out.text(&self.issuer);
            out.list(&rule.claims, |out, claim| {
                out.text(&claim.name);
                out.text(&claim.value);
            });
            out.text(&rule.agent);
            out.text(rule.like.as_ref().map_or("", SpiffeId::as_str));
        })
    }

    /// See [`InstanceSource::identity`].
    pub(super) fn identity_in(&self, claims: &[ProviderClaim]) -> Option<SecretHash> {
        let subject = claims.iter().find(|claim| claim.name == ACCOUNT)?;
        let identity = SecretHash::of_secret(&format!("{} {subject}", self.issuer));
        self.workload_of(claims).is_none().then_some(identity)
    }

    /// The rules for instances that `next` lacks. Without `next`, these are all of them.
    fn rules_removed_by(&self, next: Option<&Self>) -> Vec<(SecretHash, &ProviderRule)> {
        let kept = next.into_iter().flat_map(Self::enrolment_rules);
        let kept: BTreeSet<_> = kept.map(|(hash, _)| hash).collect();
        let rules = self.enrolment_rules();
        rules.filter(|(hash, _)| !kept.contains(hash)).collect()
    }
}

impl State {
    /// The identity that a suspension of `subject` keeps from enrolling, if it is such an instance.
    pub(crate) fn identity_of(&self, subject: &Subject) -> Option<SecretHash> {
        let instance = self.instance(self.instance_of(subject)?)?;
        instance.source.as_ref()?.identity
    }

    /// See [`InstanceSource::covered_by`].
    pub(super) fn template_or_agent<'a>(&'a self, agent: &'a SpiffeId) -> &'a SpiffeId {
        let template = self.agent(agent).and_then(|it| it.templates.first());
        template.unwrap_or(agent)
    }

    /// The instances that end if a provider's configuration `before` becomes `next`, in groups with
    /// the template or agent that covers them.
    fn instances_ended_by(
        &self,
        before: &IdentityProviderSpec,
        next: Option<&IdentityProviderSpec>,
    ) -> impl Iterator<Item = (&SpiffeId, &BTreeSet<InstanceNumber>)> + use<'_> {
        let removed = before.rules_removed_by(next).into_iter();
        let removed: BTreeSet<SecretHash> = removed.map(|(hash, _)| hash).collect();
        let rules = removed.into_iter();
        rules
            .filter_map(|hash| self.tables.rule_instances.get(&hash))
            .flatten()
    }

    /// The number of those instances. One from before version 27 counts for each of its rules.
    pub(crate) fn count_instances_ended_by(
        &self,
        before: &IdentityProviderSpec,
        next: Option<&IdentityProviderSpec>,
    ) -> usize {
        let groups = self.instances_ended_by(before, next);
        groups.map(|(_, instances)| instances.len()).sum()
    }

    /// Whether that change removes a rule which may have enrolled an instance that names no rule.
    pub(crate) fn leaves_older_instances(
        &self,
        before: &IdentityProviderSpec,
        next: Option<&IdentityProviderSpec>,
    ) -> bool {
        let mut removed = before.rules_removed_by(next).into_iter();
        removed.any(|(_, rule)| self.agents_of_older_instances().any(|id| rule.may_name(id)))
    }

    fn agents_of_older_instances(&self) -> impl Iterator<Item = &SpiffeId> {
        let older = self.tables.older_instances.iter();
        older.filter_map(|number| Some(&self.current_instance(*number)?.agent))
    }

    /// The agents whose instances end when the cluster version is raised, because no rule names them.
    #[must_use]
    pub fn agents_without_rule(&self) -> BTreeSet<&SpiffeId> {
        let rules = self
            .identity_providers()
            .flat_map(|it| it.spec.enrolment_rules());
        let rules: Vec<_> = rules.map(|(_, rule)| rule).collect();
        let mut agents: BTreeSet<_> = self.agents_of_older_instances().collect();
        agents.retain(|id| !rules.iter().any(|rule| rule.may_name(id)));
        agents
    }

    /// The instances that have lost a rule. An instance that has lost several is repeated.
    pub(crate) fn instances_without_rule(&self) -> impl Iterator<Item = &InstanceNumber> {
        let rules = self.tables.rule_instances.iter();
        let removed = rules.filter(|(rule, _)| !self.tables.enrolment_rules.contains(rule));
        removed.flat_map(|(_, instances)| instances.values().flatten())
    }

    /// A bounded number of subjects that together cover the tokens of the instances that a change of
    /// a provider ends: their templates or agents, or else everything.
    fn subjects_ended_by(
        &self,
        before: &IdentityProviderSpec,
        next: Option<&IdentityProviderSpec>,
    ) -> Vec<Subject> {
        let mut agents = BTreeSet::new();
        for (agent, _) in self.instances_ended_by(before, next) {
            agents.insert(agent);
            if agents.len() > MAX_EXPIRED_PER_COMMAND {
                return vec![Subject::Everything];
            }
        }
        agents.into_iter().cloned().map(Subject::Agent).collect()
    }
}

impl Transition<'_> {
    /// Ends the instances of the rules that a provider loses when `before` becomes `next`, and revokes
    /// their tokens. If they are too many for one command, it revokes other tokens too, and the
    /// instances that remain get new ones.
    pub(super) fn end_instances_of_rules(
        &mut self,
        before: &IdentityProviderSpec,
        next: Option<&IdentityProviderSpec>,
    ) {
        if self.state.count_instances_ended_by(before, next) > MAX_EXPIRED_PER_COMMAND {
            for subject in self.state.subjects_ended_by(before, next) {
                self.revoke_all_under(&subject);
            }
            self.emit(Event::AuthorizationLost);
            return;
        }
        let groups = self.state.instances_ended_by(before, next);
        let ended: BTreeSet<_> = groups.flat_map(|(_, group)| group).copied().collect();
        for number in ended {
            if let Some(instance) = self.state.instance(number).cloned() {
                self.link_keys(&instance.agent, &[instance.key]);
                self.remove_instance(&instance);
            }
        }
    }

    /// Drops a batch of the instances that have lost a rule, and returns their number. Their tokens
    /// were revoked with the rule.
    pub(crate) fn drop_instances_without_rule(&mut self) -> usize {
        let instances = self.state.instances_without_rule();
        let batch: Vec<_> = instances.take(MAX_SWEPT_DEPENDANTS).copied().collect();
        for number in &batch {
            self.drop_stale_instance(&Holder::Instance(*number));
        }
        batch.len()
    }

    /// Gives a batch of the instances from before version 27 the rules that could have enrolled them,
    /// and ends those for which there is none. Returns the size of the batch.
    pub(crate) fn record_rules_of_older_instances(&mut self) -> usize {
        let state = &*self.state;
        let rules = state
            .identity_providers()
            .flat_map(|it| it.spec.enrolment_rules());
        let rules: Vec<_> = rules.collect();
        let older = (state.tables.older_instances.iter()).take(MAX_EXPIRED_PER_COMMAND);
        let with_rules = |older: &InstanceRecord| {
            let matching = rules.iter().filter(|(_, rule)| rule.may_name(&older.agent));
            let source = InstanceSource {
                rules: matching.map(|(hash, _)| *hash).collect(),
                identity: None,
                covered_by: state.template_or_agent(&older.agent).clone(),
            };
            InstanceRecord {
                source: Some(Box::new(source)),
                // Its token can now enrol further instances, which are suspended together with it.
                workload: (older.workload.clone()).or_else(|| older.provider_token.clone()),
                ..older.clone()
            }
        };
        let older = older.filter_map(|number| state.instance(*number));
        let batch: Vec<_> = older.map(|instance| with_rules(instance)).collect();
        let size = batch.len();
        for instance in batch {
            if instance.rules().is_empty() {
                self.link_keys(&instance.agent, &[instance.key]);
                self.remove_instance(&instance);
            } else {
                self.put_instance(instance);
            }
        }
        size
    }
}
