//! Enrolment by an identity provider's token.

use std::sync::Arc;

use chancery_credential::{InstanceNumber, SecretHash, SpiffeId, Subject};

use crate::access::evidence::Evidence;
use crate::agent::{AgentRecord, AgentSpec};
use crate::bounds::{MAX_ENROLMENT_CLAIMS, MAX_TEMPLATES, MAX_WORKLOAD_INSTANCES};
use crate::command::event::Answer;
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::identity_provider::rule::{ProviderClaim, ProviderRule};
use crate::identity_provider::source::InstanceSource;
use crate::identity_provider::{IdentityProviderRecord, ProviderEnrolment, ProviderTokenRecord};
use crate::instance::InstanceRecord;
use crate::principal::has_ended;
use crate::state::row::Row;
use crate::suspension::link::Linked;
use crate::transition::{Transition, check_description};

impl Transition<'_> {
    /// Enrols an instance by an identity provider's token. The token of a pod or job has one
    /// instance at a time: a process that was started again, and has lost its key, replaces its
    /// previous instance. Any other token enrols several, which are suspended together.
    pub(crate) fn enrol_by_identity_provider(
        &mut self,
        enrolment: &ProviderEnrolment,
    ) -> Result<Answer, Rejection> {
        let (Actor::IdentityProvider(name), Evidence::ProviderToken(token)) =
            (self.actor, self.evidence)
        else {
            return Err(Rejection::new(Reason::IdentityProviderUnknown, self.actor));
        };
        let unknown = || Rejection::new(Reason::IdentityProviderUnknown, name);
        let identity_provider = self
            .state
            .identity_provider(name)
            .cloned()
            .ok_or_else(unknown)?;
        if identity_provider.changed_at != enrolment.identity_provider_changed_at {
            return Err(Rejection::new(Reason::IdentityProviderChanged, name));
        }
        enrolment.check(MAX_ENROLMENT_CLAIMS)?;
        check_description(&enrolment.description)?;
        let rule = identity_provider
            .spec
            .rule_for(&enrolment.claims)
            .ok_or_else(|| Rejection::new(Reason::ProviderNoRule, name))?;
        let agent = rule.agent_of(&enrolment.claims)?;
        let previous = self.check_token(token)?;
        let is_single = self.state.enrols_one_instance(&enrolment.claims);
        let previous = previous.filter(|previous| is_single && previous.agent == agent);
        self.check_holder(&enrolment.key, None)?;
        let registration = self.registration_for(&agent, rule)?;
        let templates = self.new_templates(&agent, rule)?;
        let workload = identity_provider.spec.workload_of(&enrolment.claims);
        let workload = workload.or((!is_single).then_some(*token));
        let source = (self.state.agent(&agent)).or_else(|| self.state.agent(rule.like.as_ref()?));
        self.check_not_suspended(&identity_provider, &enrolment.claims, workload, source)?;
        if let Some(source) = source {
            self.check_without_person(&source.id)?;
        }
        // All checks have passed. Any remaining suspensions under previous rules are of grant sets.
        let previous_sets = source.into_iter().flat_map(|source| {
            let claims = &enrolment.claims;
            let mut sets = (self.state).suspensions_under_previous_rules(
                &identity_provider,
                claims,
                Some(&source.id),
            );
            sets.retain(|set| !source.subjects().any(|own| own == *set));
            sets
        });
        for set in previous_sets.collect::<Vec<_>>() {
            self.link(set, Linked::Agent(agent.clone()));
        }
        match registration {
            Some(spec) => self.put_registration(&spec, templates),
            None => self.adopt(&agent, templates),
        }
        // A restarted process keeps its instance number, so that a suspension by that number still
        // reaches it.
        let number = match previous {
            Some(previous) => {
                self.remove_instance(&previous);
                previous.number
            }
            None => InstanceNumber(self.revision.0),
        };
        if let Some(workload) = &workload {
            self.make_room_in(workload);
        }
        self.put(Row::ProviderToken(Arc::new(ProviderTokenRecord {
            token: *token,
            instance: number,
            ends_ms: self.now.log_ms.saturating_add(enrolment.valid_ms),
            blocked: false,
        })));
        let instance_source = self.state.ends_dependants().then(|| InstanceSource {
            rules: [identity_provider.spec.enrolment_rule_hash(rule)].into(),
            identity: identity_provider.spec.identity_in(&enrolment.claims),
            covered_by: self.state.template_or_agent(&agent).clone(),
        });
        self.put_instance(InstanceRecord {
            number,
            agent,
            key: enrolment.key,
            description: enrolment.description.clone(),
            lifetime_ms: rule.lifetime_ms,
            ends_ms: self.now.log_ms.saturating_add(rule.lifetime_ms),
            provider_token: Some(Box::new(*token)),
            workload: workload.map(Box::new),
            run: None,
            origin: None,
            exposes: Box::default(),
            source: instance_source.map(Box::new),
        });
        Ok(Answer::Instance(number))
    }

    /// Rejects a token of a pod, job or identity that has a suspended instance, and one whose holder was
    /// suspended under the name that previous rules gave it. `source` is the agent that it enrols
    /// for, or else the template.
    fn check_not_suspended(
        &self,
        identity_provider: &IdentityProviderRecord,
        claims: &[ProviderClaim],
        workload: Option<SecretHash>,
        source: Option<&Arc<AgentRecord>>,
    ) -> Result<(), Rejection> {
        let state = &*self.state;
        let mut instances = workload.into_iter().flat_map(|workload| {
            let present = state
                .instances_in(&workload)
                .map(|instance| instance.number.subject());
            present.chain(state.links_to(&Linked::Workload(workload)).cloned())
        });
        let is_taken = |set: &_| source.is_some_and(|agent| state.terms_bypass(set, &agent.terms));
        let source = source.map(|agent| &agent.id);
        let sibling = instances.find(|subject| state.is_suspended(subject));
        let sibling = sibling.map(|it| (it, "which belongs to the same pod, job or machine"));
        let with_same_identity = || {
            let identity = Linked::Workload(identity_provider.spec.identity_in(claims)?);
            let subject = state.links_to(&identity).next()?.clone();
            Some((subject, "which has the same identity at the provider"))
        };
        let (subject, why) = match sibling.or_else(with_same_identity) {
            Some(found) => found,
            None => match state.suspension_under_previous_rules(
                identity_provider,
                claims,
                source,
                is_taken,
            ) {
                Some(subject) => (
                    subject,
                    "which included this workload before the identity provider's rules changed",
                ),
                None => return Ok(()),
            },
        };
        let about = format_args!("{}, {why},", state.in_words(&subject));
        Err(Rejection::new(Reason::ActorSuspended, about))
    }

    /// Evicts an instance of a pod, job or machine that has reached its limit: the one that would
    /// expire first, because the oldest may be a daemon.
    fn make_room_in(&mut self, workload: &SecretHash) {
        if self.state.instances_in(workload).count() < MAX_WORKLOAD_INSTANCES {
            return;
        }
        let mut instances = self.state.instances_in(workload);
        let evicted = match self.state.ends_dependants() {
            true => instances.by_ref().min_by_key(|it| it.ends_ms).cloned(),
            false => instances.next().cloned(),
        };
        drop(instances);
        if let Some(evicted) = evicted {
            self.remove_instance(&evicted);
        }
    }

    /// The templates to record for an agent that the rule creates, or that it created without
    /// recording them. Empty for any other agent.
    fn new_templates(
        &self,
        id: &SpiffeId,
        rule: &ProviderRule,
    ) -> Result<Box<[SpiffeId]>, Rejection> {
        let template = rule.like.as_ref().and_then(|like| self.state.agent(like));
        let is_new = |template: &&Arc<AgentRecord>| {
            let agent = self.state.agent(id);
            agent.is_none_or(|agent| agent.templates.is_empty() && agent.is_copy_of(template))
        };
        let Some(template) = template.filter(is_new) else {
            return Ok(Box::default());
        };
        if self.state.is_agent_suspended(&template.id) {
            let about = format_args!("agent:{}", template.id);
            return Err(Rejection::new(Reason::ActorSuspended, about));
        }
        if template.templates.len() >= MAX_TEMPLATES {
            let why = format!(
                "its template {} is nested in too many other templates",
                template.id
            );
            return Err(Rejection::new(Reason::IdentityProviderAgent, why));
        }
        let templates = std::iter::once(&template.id).chain(&template.templates);
        Ok(templates.cloned().collect())
    }

    /// Records the templates of an existing agent. Its current tokens do not name the templates, so
    /// they are linked to them or else revoked.
    fn adopt(&mut self, id: &SpiffeId, templates: Box<[SpiffeId]>) {
        let Some(agent) = self.state.agent(id).filter(|_| !templates.is_empty()) else {
            return;
        };
        let adopted = AgentRecord {
            templates,
            ..AgentRecord::clone(agent)
        };
        if !(adopted.templates.iter())
            .all(|template| self.link_tokens(Subject::Agent(template.clone()), id))
        {
            self.revoke_tokens_of(Subject::Agent(id.clone()));
        }
        self.put_agent(adopted);
    }

    /// Rejects a provider token that is blocked or whose instance is suspended. Otherwise returns
    /// the instance that it enrolled earlier, if that still exists.
    fn check_token(&self, token: &SecretHash) -> Result<Option<Arc<InstanceRecord>>, Rejection> {
        let Some(used) = self.state.provider_token(token) else {
            return Ok(None);
        };
        let is_suspended = self.state.is_suspended(&used.instance.subject());
        if used.blocked || is_suspended {
            return Err(Rejection::new(Reason::ProviderTokenBlocked, used.instance));
        }
        Ok(self.state.current_instance(used.instance).cloned())
    }

    /// The registration to create from the rule's template, or `None` if the agent already exists.
    /// Fails if the agent or the needed template is suspended, expired or removed.
    fn registration_for(
        &self,
        agent: &SpiffeId,
        rule: &ProviderRule,
    ) -> Result<Option<AgentSpec>, Rejection> {
        let suspended = |id: &SpiffeId| {
            let suspended = self.state.is_enrolment_suspended(id);
            let templates = self
                .state
                .agent(id)
                .into_iter()
                .flat_map(|agent| &agent.templates);
            let mut subjects = templates.chain([id]).cloned().map(Subject::Agent);
            let cause = subjects.find(|subject| self.state.is_suspended(subject));
            let cause = || cause.unwrap_or_else(|| Subject::Agent(id.clone()));
            suspended.then(|| Rejection::new(Reason::ActorSuspended, cause()))
        };
        let ended = |spec: &AgentSpec| {
            let ended = has_ended(spec.expires_at, self.now.wall_clock_ms() / 1_000);
            ended.then(|| Rejection::new(Reason::ActorExpired, format_args!("agent:{}", spec.id)))
        };
        if let Some(rejection) = suspended(agent) {
            return Err(rejection);
        }
        if let Some(record) = self.state.agent(agent) {
            return match ended(record) {
                Some(rejection) => Err(rejection),
                None => self.check_templates_of(record, rule).map(|()| None),
            };
        }
        let unknown = || Rejection::new(Reason::AgentUnknown, agent);
        let like = rule.like.as_ref().ok_or_else(unknown)?;
        if self.state.is_removed(agent) {
            return Err(Rejection::new(Reason::AgentRemoved, agent));
        }
        let unknown = || Rejection::new(Reason::AgentUnknown, like);
        let template = self.state.agent(like).ok_or_else(unknown)?;
        if let Some(rejection) = suspended(like).or_else(|| ended(template)) {
            return Err(rejection);
        }
        self.check_templates_of(template, rule)?;
        let spec = AgentSpec {
            id: agent.clone(),
            keys: Box::default(),
            ..AgentSpec::clone(template)
        };
        self.check_agent(&spec)?;
        Ok(Some(spec))
    }

    /// Rejects an agent that has lost a template, or that has more access from its template than the
    /// rule's template would give it.
    fn check_templates_of(
        &self,
        agent: &Arc<AgentRecord>,
        rule: &ProviderRule,
    ) -> Result<(), Rejection> {
        let state = &*self.state;
        if agent.templates.is_empty() || !state.ends_dependants() {
            return Ok(());
        }
        if let Some(template) = state.missing_template(agent) {
            return Err(Rejection::new(Reason::AgentUnknown, template));
        }
        let Some(like) = rule
            .like
            .as_ref()
            .filter(|it| !agent.templates.contains(it))
        else {
            return Ok(());
        };
        let unknown = || Rejection::new(Reason::AgentUnknown, like);
        let template = state.agent(like).ok_or_else(unknown)?;
        match state.exceeds(&state.within_templates(agent), template) {
            true => Err(Rejection::new(Reason::TemplateDiffers, like)),
            false => Ok(()),
        }
    }

    /// Blocks the identity provider token that enrolled a now removed instance from enrolling
    /// again.
    pub(crate) fn block_provider_token_of_removed(&mut self, number: InstanceNumber) {
        let mut tokens = self.state.tables.provider_tokens.values();
        let used = tokens.find(|used| used.instance == number);
        if let Some(used) = used.map(|used| ProviderTokenRecord::clone(used)) {
            let blocked = ProviderTokenRecord {
                blocked: true,
                ..used
            };
            self.put(Row::ProviderToken(Arc::new(blocked)));
        }
    }

    /// Blocks the identity provider token that enrolled `instance` from enrolling again.
    pub(crate) fn block_provider_token(&mut self, instance: &InstanceRecord) {
        let token = instance.provider_token.as_ref();
        let used = token.and_then(|token| self.state.provider_token(token));
        let is_blocked = |used: &&ProviderTokenRecord| {
            self.state.ends_dependants() || used.instance == instance.number
        };
        if let Some(used) = used.filter(is_blocked) {
            let blocked = ProviderTokenRecord {
                blocked: true,
                ..used.clone()
            };
            self.put(Row::ProviderToken(Arc::new(blocked)));
        }
    }
}
