//! Law L8: a run answers to whoever started it.

use std::collections::BTreeMap;

use chancery_authority::{Actor, Command, Directory, Evidence, Person, State};
use chancery_credential::{KeyThumbprint, SecretHash, SpiffeId, Subject};

use super::{
    cluster::{Cluster, Request},
    model::{Verdict, require},
};

/// An interactive run, as its commands describe it.
#[derive(Clone)]
pub struct Run {
    pub starter: Actor,
    pub is_isolated: bool,
    /// The newest ID token of the starter's account that was presented for the run.
    person: Option<Person>,
    is_starter_removed: bool,
}

#[derive(Clone, Default)]
pub struct Runs {
    by_secret: BTreeMap<SecretHash, Run>,
    /// By the instance's key.
    pub enrolled: BTreeMap<KeyThumbprint, Run>,
}

/// Whether a rule of the person's provider lists the agent.
fn may_run(state: &State, person: &Person, agent: &SpiffeId) -> bool {
    let rules = (state
        .identity_provider(&person.identity_provider)
        .into_iter())
    .flat_map(|it| &it.spec.rules);
    (rules.filter_map(|it| it.people.as_ref())).any(|it| it.agents.contains(agent))
}

impl Runs {
    /// Checks the state after an accepted command.
    pub fn check(
        &mut self,
        before: &Cluster,
        (sender, command): (&Actor, &Command),
        request: &Request,
        after: &Cluster,
    ) -> Verdict {
        if let Actor::Person(id) = sender {
            require(self.is_for_person(&before.state, id, command), || {
                format!("L8: {sender} may not send this")
            })?;
        }
        self.follow(&before.state, sender, command, request.evidence);
        let state = &after.state;
        let is_enrolled = |key: &KeyThumbprint| state.instances().any(|it| it.key == *key);
        self.enrolled.retain(|key, _| is_enrolled(key));
        let directory = Directory::new();
        directory.replace(state);
        let grace_s = state.settings().unwrap().person_grace_s;
        for instance in state.instances() {
            let run = self.enrolled.get(&instance.key);
            let violation = |what: &str| format!("L8: instance {} {what}", instance.number);
            require(!run.is_some_and(|it| it.is_starter_removed), || {
                violation("outlives the operator who started it")
            })?;
            let person = run.and_then(|it| it.person.as_ref());
            let identity = |it: &Person| (it.id.clone(), it.account);
            require(
                instance.person().map(identity) == person.map(identity),
                || violation("does not act for whoever started it"),
            )?;
            let Some(person) = person else { continue };
            let until =
                directory.person_valid_until(instance.person().unwrap(), &instance.agent, grace_s);
            let is_allowed = may_run(state, person, &instance.agent);
            require(
                until <= u64::from(is_allowed) * (person.confirmed_at + grace_s),
                || violation("mints without its person's confirmation or rule"),
            )?;
            let is_suspended = state.is_suspended(&Subject::Agent(person.id.clone()));
            require(
                !is_suspended || directory.active_principal(&instance.key, 0).is_err(),
                || violation("mints for a suspended person"),
            )?;
        }
        Ok(())
    }

    fn is_for_person(&self, state: &State, id: &SpiffeId, command: &Command) -> bool {
        let is_own = match command {
            Command::AddEnrolment(spec) => (spec.run.iter().flat_map(|it| &it.person))
                .any(|it| it.id == *id && may_run(state, it, &spec.agent)),
            Command::EndInstance(number) => (state.instance(*number))
                .and_then(|it| self.enrolled.get(&it.key))
                .is_some_and(|it| it.starter == Actor::Person(id.clone())),
            Command::AnswerCall { .. } | Command::SignOut | Command::ExposeKey(_) => true,
            _ => false,
        };
        is_own && !state.is_suspended(&Subject::Agent(id.clone()))
    }

    fn follow(&mut self, state: &State, sender: &Actor, command: &Command, evidence: Evidence) {
        match (command, evidence) {
            (Command::AddEnrolment(spec), _) => {
                let run = spec.run.as_ref().map(|it| Run {
                    starter: sender.clone(),
                    is_isolated: it.is_isolated,
                    person: it.person.clone(),
                    is_starter_removed: false,
                });
                self.by_secret.extend(run.map(|it| (spec.secret, it)));
            }
            (Command::Enrol { key, .. }, Evidence::EnrolmentSecret(secret)) => {
                let run = self.by_secret.remove(&secret);
                self.enrolled.extend(run.map(|it| (*key, it)));
            }
            (Command::ConfirmPeople(all), _) => {
                for (number, shown) in all {
                    let run =
                        (state.instance(*number)).and_then(|it| self.enrolled.get_mut(&it.key));
                    if let Some(person) = run.and_then(|it| it.person.as_mut())
                        && (&person.id, person.account) == (&shown.id, shown.account)
                    {
                        person.confirmed_at = person.confirmed_at.max(shown.confirmed_at);
                    }
                }
            }
            (Command::RemoveOperator(name), _) => {
                for run in self
                    .by_secret
                    .values_mut()
                    .chain(self.enrolled.values_mut())
                {
                    run.is_starter_removed |= run.starter == Actor::Operator(name.clone());
                }
            }
            _ => {}
        }
    }
}
