//! Generates steps in which people and operators run agents, and calls wait for approval.

use chancery_authority::{Actor, CallAnswer, CallSpec, Command, Evidence, Person, Row};
use chancery_credential::{InstanceNumber, Revision, SecretHash, Subject};

use super::{
    cluster::Request,
    commands::{Generator, Step},
};
use crate::support::{
    agent_id, key,
    people::{call, claim, log_in, naming, person, person_id, reply, staff, start},
    principal,
};

const PEOPLE: [&str; 2] = ["ann", "bea"];
/// The names that the provider can give people. An account's initial name equals its `sub`.
const NAMES: [&str; 3] = ["ann", "bea", "smith"];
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
        let step = match self.below(48) {
            0..6 => return self.start_run(),
            6..8 => self.confirmation().and_then(|it| send("node:1", it)),
            8 | 42 => (self.pick_among(state.instances()))
                .map(|it| self.by_one_of(&STARTERS, Command::EndInstance(it.number))),
            9..14 => (self.call()).and_then(|it| send("service:g", Command::HoldCall(it.into()))),
            14..21 => self.held_call().map(|number| {
                let answers = [CallAnswer::Once, CallAnswer::For(60_000), CallAnswer::No];
                let answer = answers[self.pick(&[0, 0, 0, 0, 1, 2])];
                self.by_one_of(&APPROVERS, reply(number, answer))
            }),
            43 => {
                let account = self.pick(&PEOPLE);
                self.log_in(account).map(Step::Send)
            }
            // A person or operator runs an existing instance's program without isolation, so the
            // program can read their key.
            44 => (self.pick_among(state.instances()))
                .map(|it| self.by_one_of(&STARTERS, Command::ExposeKey(it.number))),
            45 => naming(
                state,
                self.pick(&NAMES),
                self.pick(&PEOPLE),
                self.cluster.now_ms / 1_000,
            )
            .and_then(|it| send("node:1", Command::NotePeople(vec![it]))),
            46 if self.one_in(2) => {
                let people = self.pick::<&[&str]>(&[&[], &["ann"], &["smith"]]);
                let people = people.iter().map(|it| person_id(it)).collect();
                send(
                    "anna",
                    Command::ReleaseNames {
                        identity_provider: principal("staff"),
                        people,
                    },
                )
            }
            21..28 | 47 => return self.attempt(),
            28 | 29 => {
                let subject = Subject::Agent(person_id(self.pick(&NAMES)));
                let commands = [Command::Suspend, Command::Resume, Command::Resume];
                send("rob", self.pick(&commands)(subject))
            }
            30 => {
                let agents = self.pick::<&[&str]>(&[&["a"], &["b"], &["a", "b"]]);
                send("anna", Command::PutIdentityProvider(staff(agents)))
            }
            31 => {
                let command = self.pick(&self.cluster.samples).command;
                Some(self.by_one_of(&STARTERS[..3], command))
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

    /// A step that sends `command` as a random actor from `names`. A person uses any one of their
    /// login keys.
    fn by_one_of(&mut self, names: &[&str], command: Command) -> Step {
        let request = Request::by(self.pick(names), command);
        let logins = self.cluster.state.rows().filter_map(|row| match row {
            Row::Login(it) if request.actor == Actor::Person(it.person.id.clone()) => Some(it.key),
            _ => None,
        });
        let login = self.pick_among(logins.collect::<Vec<_>>().into_iter());
        Step::Send(Request {
            evidence: login.map_or(request.evidence, Evidence::RegisteredKey),
            ..request
        })
    }

    /// Generates the `Person` from a random ID token for `account`. Sometimes the token is old,
    /// gives the account a different name, or belongs to another account with the same name.
    fn id_token(&mut self, account: &str) -> Option<Person> {
        let (name, account) = match self.below(10) {
            0 => (account, "other"),
            1 | 2 => (self.pick(&NAMES), account),
            _ => (account, account),
        };
        let issued_at = self.cluster.now_ms / 1_000 - self.pick(&[0, 0, 0, 20, 700]);
        person(&self.cluster.state, name, account, issued_at)
    }

    /// A login with a new key.
    fn log_in(&mut self, account: &str) -> Option<Request> {
        let (person, name) = (self.id_token(account)?, format!("login {}", self.random));
        let token = Evidence::ProviderToken(SecretHash::of_secret(&name));
        Some(Request::of(
            Actor::IdentityProvider(principal("staff")),
            token,
            log_in(person, &name),
        ))
    }

    fn start_run(&mut self) -> Vec<Step> {
        let (starter, agent) = (self.pick(&STARTERS), self.pick(&["a", "a", "b"]));
        let secret = self.random.to_string();
        let hash = SecretHash::of_secret(&secret);
        let account = starter.strip_prefix("person:");
        let mut requests = Vec::from_iter(account.and_then(|it| self.log_in(it)));
        let account = account.map(|it| if self.one_in(8) { "bea" } else { it });
        let person = account.and_then(|it| self.id_token(it));
        let mut request = Request::by(starter, start(agent, &secret, person, !self.one_in(5)));
        if let Some(Command::LogIn(it)) = requests.first().map(|it| &it.command) {
            request.actor = Actor::Person(it.person.id.clone());
            request.evidence = Evidence::RegisteredKey(it.key);
        }
        // Sometimes an operator creates a plain enrolment secret instead of starting a run. The
        // program that enrols with that secret can read the operator's key, so `ExposeKey` is sent
        // below.
        let has_secret = account.is_none() && self.one_in(2);
        if let Command::AddEnrolment(spec) = &mut request.command {
            spec.run.take_if(|_| has_secret);
        }
        requests.push(request);
        let enrol = Command::Enrol {
            key: key(&secret),
            description: "".into(),
        };
        let actor = Actor::Agent(agent_id(agent));
        requests.push(Request::of(actor, Evidence::EnrolmentSecret(hash), enrol));
        let number = InstanceNumber(self.cluster.state.revision().0 + requests.len() as u64);
        requests.extend(has_secret.then(|| Request::by(starter, Command::ExposeKey(number))));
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

    /// Generates the steps in which a gateway claims the right to send a held call, usually an
    /// approved one. The gateway then releases its claim, reports the API's response, or crashes.
    fn attempt(&mut self) -> Vec<Step> {
        let calls = self.cluster.state.held_calls_after(Revision(0));
        let approved = calls
            .filter(|it| it.answered_by.is_some())
            .map(|it| it.number);
        let approved = self.pick_among(approved).filter(|_| !self.one_in(4));
        let Some(number) = approved.or_else(|| self.held_call()) else {
            return Vec::new();
        };
        let (holder, status) = (self.pick(&[1, 2]), self.pick(&[200, 405]));
        let report = Command::ReportCall {
            number,
            holder,
            status,
        };
        let then = self.pick(&[Some(claim(number, holder, true)), Some(report), None]);
        let commands = [claim(number, holder, self.one_in(4))]
            .into_iter()
            .chain(then);
        let requests = commands.map(|it| Request::by("service:g", it));
        requests.map(Step::Send).collect()
    }

    /// One of the latest held calls.
    fn held_call(&mut self) -> Option<Revision> {
        let all = self.cluster.state.held_calls_after(Revision(0));
        let all: Vec<_> = all.map(|it| it.number).collect();
        self.pick_among(all.into_iter().rev().take(3))
    }
}
