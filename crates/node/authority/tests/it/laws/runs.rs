//! Generates steps in which people and operators run agents, and calls wait for approval.

use chancery_authority::{Actor, CallAnswer, CallSpec, Command, Evidence, Person};
use chancery_credential::{Revision, SecretHash, Subject};

use super::{
    cluster::Request,
    commands::{Generator, Step},
};
use crate::support::{
    agent_id, key,
    people::{call, claim, log_in, person, person_id, reply, staff, start},
    principal,
};

const PEOPLE: [&str; 2] = ["ann", "bea"];
const STARTERS: [&str; 5] = ["person:ann", "person:ann", "person:bea", "rita", "eve"];
const APPROVERS: [&str; 9] = [
    "person:ann",
    "person:ann",
    "person:bea",
    "rita",
    "eve",
    "rob",
    "tina",
    "sso3",
    "agent:a",
];

impl Generator<'_> {
    pub fn run_steps(&mut self) -> Vec<Step> {
        let state = &self.cluster.state;
        let send = |name: &str, command| Some(Step::Send(Request::by(name, command)));
        let step = match self.below(42) {
            0..6 => return self.start_run(),
            6..8 => self.confirmation().and_then(|it| send("node:1", it)),
            8 => (self.pick_among(state.instances()))
                .and_then(|it| send(self.pick(&STARTERS), Command::EndInstance(it.number))),
            9..14 => (self.call()).and_then(|it| send("service:g", Command::HoldCall(it.into()))),
            14..21 => self.held_call().and_then(|number| {
                let answers = [CallAnswer::Once, CallAnswer::For(60_000), CallAnswer::No];
                let answer = answers[self.pick(&[0, 0, 0, 0, 1, 2])];
                send(self.pick(&APPROVERS), reply(number, answer))
            }),
            21..28 => self.held_call().and_then(|number| {
                send(
                    "service:g",
                    claim(number, self.pick(&[1, 2]), self.one_in(3)),
                )
            }),
            28 | 29 => {
                let subject = Subject::Agent(person_id(self.pick(&PEOPLE)));
                let commands = [Command::Suspend, Command::Resume, Command::Resume];
                send("rob", self.pick(&commands)(subject))
            }
            30 => {
                let agents = self.pick::<&[&str]>(&[&["a"], &["b"], &["a", "b"]]);
                send("anna", Command::PutPlatform(staff(agents)))
            }
            31 => {
                let command = self.pick(&self.cluster.samples).command;
                send(self.pick(&STARTERS[..3]), command)
            }
            32 if self.one_in(2) => send("anna", Command::RemoveOperator(principal("eve"))),
            32 => Some(Step::BackUp),
            33 if self.one_in(4) => {
                let resume = send("anna", Command::Resume(Subject::Everything));
                return [Step::Restore("anna")].into_iter().chain(resume).collect();
            }
            33 => Some(Step::Pass(self.pick(&[30_000, 700_000]))),
            _ => return self.steps(),
        };
        step.into_iter().collect()
    }

    /// What an ID token proves. It is sometimes old, or of another account with the same name.
    fn id_token(&mut self, name: &str) -> Option<Person> {
        let account = if self.one_in(8) { "other" } else { name };
        let issued_at = self.cluster.now_ms / 1_000 - self.pick(&[0, 0, 0, 20, 700]);
        person(&self.cluster.state, name, account, issued_at)
    }

    fn start_run(&mut self) -> Vec<Step> {
        let (starter, agent) = (self.pick(&STARTERS), self.pick(&["a", "a", "b"]));
        let secret = self.random.to_string();
        let hash = SecretHash::of_secret(&secret);
        let (mut requests, mut person) = (Vec::new(), None);
        if let Some(name) = starter.strip_prefix("person:") {
            requests.extend(self.id_token(name).map(|it| {
                let provider = Actor::Platform(principal("staff"));
                Request::of(provider, Evidence::PlatformToken(hash), log_in(it, name))
            }));
            let name = if self.one_in(8) { "bea" } else { name };
            person = self.id_token(name);
        }
        let command = start(agent, &secret, person, !self.one_in(5));
        requests.push(Request::by(starter, command));
        let enrol = Command::Enrol {
            key: key(&secret),
            description: "".into(),
        };
        let actor = Actor::Agent(agent_id(agent));
        requests.push(Request::of(actor, Evidence::EnrolmentSecret(hash), enrol));
        requests.into_iter().map(Step::Send).collect()
    }

    fn confirmation(&mut self) -> Option<Command> {
        let number = self.pick_among(self.cluster.state.instances())?.number;
        let name = self.pick(&PEOPLE);
        Some(Command::ConfirmPeople(vec![(number, self.id_token(name)?)]))
    }

    fn call(&mut self) -> Option<CallSpec> {
        let state = &self.cluster.state;
        let instance = self.pick_among(state.instances())?;
        let digest = self.pick(&[1, 1, 2, 200]);
        Some(CallSpec {
            supersedes: self.one_in(4),
            ..call(state, &instance.agent, Some(instance.number), digest)
        })
    }

    /// One of the latest held calls.
    fn held_call(&mut self) -> Option<Revision> {
        let all = self.cluster.state.held_calls_after(Revision(0));
        let all: Vec<_> = all.map(|it| it.number).collect();
        self.pick_among(all.into_iter().rev().take(3))
    }
}
