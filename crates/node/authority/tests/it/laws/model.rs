//! The laws, in terms of who can obtain what before and after a request.

use std::collections::BTreeMap;

use chancery_authority::{
    Actor, AgentRecord, Answer, Command, Directory, Evidence, OperatorRecord, Reason, Role, Row,
    State,
};
use chancery_credential::{GrantSetName, InstanceNumber, Revision, SecretHash, SpiffeId, Subject};

use super::{
    access::{AUDIENCES, Holder, Path, paths, reaches, standing},
    accounts::Accounts,
    approvals::{check_one_operator, check_removals},
    calls::Calls,
    cluster::{Cluster, Request},
    commands::{ACCOUNTS, GROUPS},
    limits::{Limits, check_pending, limited},
    people::Runs,
};
use crate::support::{identity_provider::claims, key, principal};

pub type Verdict = Result<(), String>;

pub fn require(holds: bool, violation: impl FnOnce() -> String) -> Verdict {
    holds.then_some(()).ok_or_else(violation)
}

/// Facts about earlier steps that the laws need and the registry does not store.
#[derive(Clone, Default)]
pub struct Model {
    /// The access that each active suspension removed.
    taken: BTreeMap<Subject, Vec<Taken>>,
    /// The templates of each agent that a rule created.
    templates: BTreeMap<SpiffeId, Vec<SpiffeId>>,
    /// Enrolment secrets that were unused when a suspension covered their agent.
    void_secrets: BTreeMap<SecretHash, SpiffeId>,
    /// The agent of each instance that was suspended.
    instances: BTreeMap<Subject, SpiffeId>,
    tokens: Vec<Token>,
    limits: Limits,
    accounts: Accounts,
    runs: Runs,
    calls: Calls,
    restorer: Option<Actor>,
}

#[derive(Clone, Debug)]
struct Taken {
    path: Path,
    audience: &'static str,
}

#[derive(Clone, Debug)]
struct Token {
    agent: SpiffeId,
    registered_at: Revision,
    instance: Option<InstanceNumber>,
    /// The subjects that a verifier looks up.
    names: Vec<Subject>,
    rev: Revision,
    expires_ms: u64,
}

impl Model {
    pub fn check(
        &mut self,
        before: &Cluster,
        request: &Request,
        outcome: &Result<Answer, Reason>,
        after: &Cluster,
    ) -> Verdict {
        check_removals(before, request, outcome, after)?;
        let broken = self.accounts.check(before, request, outcome, after);
        require(broken.is_empty(), || broken.join(", "))?;
        if outcome.as_ref().map_or(true, |it| it.pending().is_some()) {
            return Ok(());
        }
        // An approved command is carried out in its sender's name.
        let (sender, command) = match &request.command {
            Command::Approve(number) => {
                let pending = before.state.pending(*number).unwrap();
                require(
                    person(&pending.meta.actor) != person(&request.actor),
                    || "L3: one person sent and approved a change".to_owned(),
                )?;
                (&pending.meta.actor, &pending.command)
            }
            command => (&request.actor, command),
        };
        self.runs.check(before, (sender, command), request, after)?;
        self.calls
            .check(&self.runs, before, (sender, command), after)?;
        self.note_templates(before, request, after);
        self.follow_suspensions(before, sender, command, after)?;
        self.check_taken(after)?;
        self.limits.check(before, sender, command, after)?;
        check_pending(before, request, after)?;
        self.check_credentials(request, after)?;
        check_one_operator(before, request, after)
    }

    pub fn restored(&mut self, cluster: &Cluster, operator: &str) {
        let actor = Actor::Operator(principal(operator));
        self.restorer = None;
        let is_permanent = record(&cluster.state, &actor).is_some_and(|it| it.expires_at == 0);
        let may_resume = self.may_resume(&cluster.state, &actor, &Subject::Everything);
        self.restorer = (is_permanent && may_resume).then_some(actor);
        self.taken.entry(Subject::Everything).or_default();
        self.tokens.clear();
        self.calls.restored();
    }

    fn note_templates(&mut self, before: &Cluster, request: &Request, after: &Cluster) {
        let is_same = |id: &SpiffeId| {
            let since = |it: &Cluster| it.state.agent(id).map(|agent| agent.registered_at);
            since(before) == since(after)
        };
        self.templates.retain(|id, _| is_same(id));
        if let (Actor::IdentityProvider(name), Command::EnrolByIdentityProvider(it)) =
            (&request.actor, &request.command)
        {
            let identity_provider = before.state.identity_provider(name).unwrap();
            let rule = identity_provider.spec.rule_for(&it.claims).unwrap();
            let id = rule.agent_of(&it.claims).unwrap();
            if !is_same(&id) {
                let templates = self.with_templates(rule.like.as_ref().unwrap());
                self.templates.insert(id, templates);
            }
        }
    }

    /// An agent and the templates that it was created from.
    fn with_templates(&self, id: &SpiffeId) -> Vec<SpiffeId> {
        let templates = self.templates.get(id).into_iter().flatten();
        std::iter::once(id).chain(templates).cloned().collect()
    }

    /// Whether suspending `subject` removes all of the agent's access.
    fn stops(&self, subject: &Subject, agent: &AgentRecord) -> bool {
        match subject {
            Subject::Agent(id) => self.with_templates(&agent.id).contains(id),
            Subject::Owner(owner) => agent.terms.owners.contains(owner),
            Subject::GrantSet(_) => false,
            Subject::Everything => true,
        }
    }

    fn may_resume(&self, state: &State, actor: &Actor, subject: &Subject) -> bool {
        let Some(operator) = record(state, actor) else {
            return false;
        };
        let restorer = self.restorer.as_ref().and_then(|it| record(state, it));
        if restorer.is_some_and(|it| it.name != operator.name && may_resume_all(it)) {
            return false;
        }
        let mut limits = Vec::new();
        match &operator.signed_in {
            None if operator.roles.contains(Role::Responder) => {
                limits.push(operator.owners.iter().map(|it| it.as_str()).collect());
            }
            None => {}
            Some(signed_in) => {
                for (group, roles, owners) in GROUPS {
                    let is_member = signed_in.claims.iter().any(|claim| claim.value == group);
                    if is_member && roles.contains(&Role::Responder) {
                        limits.push(owners.to_vec());
                    }
                }
            }
        }
        let agent = match subject {
            Subject::Agent(id) => state.agent(id),
            other => {
                let present = instance(state, other).map(|it| &it.agent);
                present
                    .or(self.instances.get(other))
                    .and_then(|id| state.agent(id))
            }
        };
        let owners = match subject {
            Subject::Owner(owner) => std::slice::from_ref(owner),
            _ => agent.map_or(&[][..], |agent| &agent.terms.owners),
        };
        let is_within = |limit: &Vec<&str>| owners.iter().any(|it| limit.contains(&it.as_str()));
        limits.iter().any(|it| it.is_empty() || is_within(it))
    }

    /// Updates the model's suspensions for a command, and checks law L1: only an operator who may
    /// resume a subject can end or bypass its suspension.
    fn follow_suspensions(
        &mut self,
        before: &Cluster,
        sender: &Actor,
        command: &Command,
        after: &Cluster,
    ) -> Verdict {
        let state = &before.state;
        let may_resume = |model: &Self, subject: &Subject| {
            require(model.may_resume(state, sender, subject), || {
                format!("L1: {sender} may not resume {subject}")
            })
        };
        match command {
            Command::Suspend(subject) if after.state.is_suspended(subject) => {
                for subject in with_same_workload(state, subject) {
                    self.suspend(before, subject);
                }
            }
            Command::Resume(subject) => {
                may_resume(self, subject)?;
                for subject in with_same_workload(state, subject) {
                    self.taken.remove(&subject);
                }
                self.restorer.take_if(|_| *subject == Subject::Everything);
            }
            _ => {}
        }
        // The key of an instance that has expired, ended itself or made room for another is free.
        if !matches!(sender, Actor::Operator(_)) {
            let is_gone = |it: &Taken| {
                let is_in =
                    |state: &State| it.path.instance.and_then(|it| state.instance(it)).is_some();
                is_in(state) && !is_in(&after.state)
            };
            for (subject, taken) in &mut self.taken {
                taken.retain(|it| !is_gone(it) || self.instances.contains_key(subject));
            }
        }
        // What the audit log shows as a resumption.
        for escape in state.escapes(sender, command) {
            may_resume(self, &escape.suspension)?;
            let agent = escape.agent.as_ref();
            self.release(&escape.suspension, after, |path| {
                agent.is_some() && (Some(&path.name) == agent || path.template.as_ref() == agent)
            });
        }
        Ok(())
    }

    /// Stops tracking suspended access that is available again, or for which `is_released` is true.
    fn release(&mut self, subject: &Subject, after: &Cluster, is_released: impl Fn(&Path) -> bool) {
        let open = paths(&after.only_suspended(Some(subject)));
        let taken = self.taken.get_mut(subject).unwrap();
        taken.retain(|it| !is_released(&it.path) && !open.iter().any(|path| it.is_back_by(path)));
    }

    fn suspend(&mut self, before: &Cluster, subject: Subject) {
        let state = &before.state;
        for row in state.rows() {
            if let Row::Enrolment(secret) = row
                && state
                    .agent(&secret.agent)
                    .is_some_and(|it| self.stops(&subject, it))
            {
                self.void_secrets
                    .insert(secret.secret, secret.agent.clone());
            }
        }
        if self.taken.contains_key(&subject) {
            return;
        }
        let all = paths(&before.only_suspended(None));
        let suspended = instance(state, &subject);
        (self.instances).extend(suspended.map(|it| (subject.clone(), it.agent.clone())));
        let is_stopped = |path: &Path| match (&path.holder, suspended) {
            (Holder::Workload(claims), Some(it)) => it.description == claims[0].1,
            (_, Some(it)) => path.instance == Some(it.number),
            (Holder::Person, None) => {
                subject == Subject::Agent(path.name.clone())
                    || Some(&subject) == path.tenant.clone().map(Subject::Owner).as_ref()
            }
            (_, None) => {
                let templates = path.template.iter().flat_map(|it| self.with_templates(it));
                templates.map(Subject::Agent).any(|it| it == subject)
                    || self.stops(&subject, path.agent.as_ref().unwrap())
            }
        };
        let mut taken = Vec::new();
        for (path, audience) in all.iter().flat_map(|path| AUDIENCES.map(|it| (path, it))) {
            let mut own = all.iter().filter(|other| other.holder == path.holder);
            let sets = |path: &Path| {
                let grants = path
                    .grants
                    .iter()
                    .filter(|(_, grant)| reaches(grant, audience));
                grants
                    .map(|(set, _)| set.clone().map(Subject::GrantSet))
                    .collect::<Vec<_>>()
            };
            let is_under_set = |path: &Path| {
                let sets = sets(path);
                !sets.is_empty() && sets.iter().all(|set| set.as_ref() == Some(&subject))
            };
            // A holder that also matches another rule loses no access, even if that rule's agent
            // does not exist yet.
            let has_idle_rule = matches!(path.holder, Holder::Workload(shown) if own.clone().count()
                < state.identity_providers().filter_map(|it| it.spec.rule_for(&claims(shown))).count());
            if !has_idle_rule && own.all(|it| is_stopped(it) || is_under_set(it)) {
                let path = path.clone();
                taken.push(Taken { path, audience });
            }
        }
        self.taken.insert(subject, taken);
    }

    /// Checks laws L1 and L2: access that a suspension removed stays unavailable, even with all
    /// other suspensions lifted.
    fn check_taken(&self, cluster: &Cluster) -> Verdict {
        for (subject, taken) in &self.taken {
            require(cluster.state.is_suspended(subject), || {
                format!("L1: the suspension of {subject} ended without a resumption")
            })?;
            if taken.is_empty() {
                continue;
            }
            for path in paths(&cluster.only_suspended(Some(subject))) {
                let Some(back) = taken.iter().find(|it| it.is_back_by(&path)) else {
                    continue;
                };
                let (holder, name, audience) = (&path.holder, &path.name, back.audience);
                return Err(format!(
                    "L1: despite the suspension of {subject}, {holder:?} reaches {audience} as {name}"
                ));
            }
        }
        Ok(())
    }

    /// L2: a suspension covers the tokens and the secrets of its agents, whenever they got them.
    fn check_credentials(&mut self, request: &Request, cluster: &Cluster) -> Verdict {
        let state = &cluster.state;
        let is_revoked = |token: &Token| {
            let is_above = |name| state.watermark(name).is_some_and(|at| at > token.rev);
            state.gc_horizon() > token.rev || token.names.iter().any(is_above)
        };
        self.tokens
            .retain(|it| it.expires_ms > cluster.now_ms && !is_revoked(it));
        let limited = limited(cluster);
        for token in &self.tokens {
            let agent = state
                .agent(&token.agent)
                .filter(|it| it.registered_at == token.registered_at);
            for subject in limited
                .iter()
                .filter(|it| agent.is_some_and(|agent| self.stops(it, agent)))
            {
                let is_template = matches!(subject, Subject::Agent(id)
                    if token.names.contains(&Subject::GrantSet(GrantSetName::of_template(id))));
                require(is_template || token.names.contains(subject), || {
                    format!("L7: the limit of {subject} misses {token:?}")
                })?;
            }
            let covers = |subject: &&Subject| {
                agent.is_some_and(|agent| self.stops(subject, agent))
                    || token.instance.is_some_and(|it| it.subject() == **subject)
            };
            if let Some(subject) = self.taken.keys().find(covers) {
                return Err(format!("L2: the suspension of {subject} misses {token:?}"));
            }
        }
        if matches!(
            request.command,
            Command::Resume(_) | Command::UpdateAgent { .. }
        ) {
            for (secret, agent) in &self.void_secrets {
                let (key, description) = (key("a new key"), "".into());
                let (actor, secret) = (
                    Actor::Agent(agent.clone()),
                    Evidence::EnrolmentSecret(*secret),
                );
                let enrolment = Request::of(actor, secret, Command::Enrol { key, description });
                require(cluster.after(&enrolment).is_none(), || {
                    format!("L2: a secret of {agent} from before a suspension enrols")
                })?;
            }
        }
        let directory = Directory::new();
        directory.replace(state);
        for (_, agent) in standing(state, &directory, cluster.now_ms / 1_000) {
            let owners = agent.terms.owners.iter().cloned().map(Subject::Owner);
            let names = agent
                .revocation_names()
                .map(Subject::GrantSet)
                .chain(owners);
            self.tokens.push(Token {
                agent: agent.id.clone(),
                registered_at: agent.registered_at,
                instance: agent.instance.as_ref().map(|it| it.record.number),
                names: names
                    .chain([Subject::Agent(agent.id.clone()), Subject::Everything])
                    .collect(),
                rev: state.view_revision(),
                expires_ms: cluster.now_ms + 900_000,
            });
        }
        Ok(())
    }
}

impl Taken {
    fn is_back_by(&self, path: &Path) -> bool {
        path.holder == self.path.holder
            && path.grants.iter().any(|(_, it)| reaches(it, self.audience))
    }
}

pub fn record<'a>(state: &'a State, actor: &Actor) -> Option<&'a OperatorRecord> {
    match actor {
        Actor::Operator(name) => state.operator(name).map(|it| &**it),
        _ => None,
    }
}

fn may_resume_all(operator: &OperatorRecord) -> bool {
    operator.roles.contains(Role::Responder)
        && operator.owners.is_empty()
        && operator.expires_at == 0
}

/// The account of an operator who signs in, or else the actor's name.
fn person(actor: &Actor) -> String {
    let is_named = |(name, _): &(&str, _)| *actor == Actor::Operator(principal(name));
    let account = ACCOUNTS.into_iter().find(is_named);
    account.map_or_else(|| actor.to_string(), |(_, account)| account.to_owned())
}

fn instance<'a>(
    state: &'a State,
    subject: &Subject,
) -> Option<&'a chancery_authority::InstanceRecord> {
    let mut instances = state.instances().map(|it| &**it);
    instances.find(|it| it.number.subject() == *subject)
}

/// A subject and, for an instance, the others of its agent that the same workload enrolled.
fn with_same_workload(state: &State, subject: &Subject) -> Vec<Subject> {
    let Some(own) = instance(state, subject).filter(|it| !it.description.is_empty()) else {
        return vec![subject.clone()];
    };
    let same = (state.instances())
        .filter(|it| (&it.agent, &it.description) == (&own.agent, &own.description));
    same.map(|it| it.number.subject()).collect()
}
