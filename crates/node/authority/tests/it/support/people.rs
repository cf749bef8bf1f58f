//! People who log in and run agents, and the calls of their runs.

use chancery_authority::{
    Actor, Answer, CallAnswer, CallSpec, Command, EnrolmentSpec, Event, Evidence,
    IdentityProviderSpec, LogIn, Naming, People, Person, ProviderClaim, ProviderKeySource,
    ProviderRule, Rejection, RunStart, State,
};
use chancery_credential::{InstanceNumber, Revision, SecretHash, SpiffeId};

use super::{
    World, agent_id, agent_spec, answer, gateway,
    identity_provider::{HOUR_MS, claims},
    key, principal, set,
};

/// The identity provider `staff`, whose people may run these agents within the grant set `base`.
pub fn staff(agents: &[&str]) -> IdentityProviderSpec {
    let people = People {
        grant_set: set("base"),
        agents: agents.iter().map(|it| agent_id(it)).collect(),
    };
    IdentityProviderSpec {
        name: principal("staff"),
        issuer: "https://staff.example".to_owned(),
        audience: "staff".to_owned(),
        keys: ProviderKeySource::Given("{}".to_owned()),
        review_url: String::new(),
        rules: vec![ProviderRule {
            claims: claims(&[("groups", "developers")]),
            agent: "spiffe://example.org/users/{name}".to_owned(),
            like: None,
            lifetime_ms: HOUR_MS,
            people: Some(Box::new(people)),
            operators: None,
        }],
        tenant: String::new(),
        account_claim: String::new(),
    }
}

pub fn person_id(name: &str) -> SpiffeId {
    agent_id(&format!("users/{name}"))
}

/// The claims of an ID token from the identity provider `staff`, with this `name`, and `account` as
/// its `sub`.
pub fn shown(name: &str, account: &str) -> Vec<ProviderClaim> {
    claims(&[("groups", "developers"), ("name", name), ("sub", account)])
}

/// Returns the account and name (a `Naming`) that an ID token from the identity provider `staff`
/// gives a person. `name`, `account` and `iat` are the token's `name`, `sub` and `iat` claims.
pub fn naming(state: &State, name: &str, account: &str, iat: u64) -> Option<Naming> {
    let spec = &state.identity_provider(&principal("staff"))?.spec;
    let naming = state.naming(spec, &shown(name, account))?;
    Some(Naming {
        confirmed_at: iat,
        ..naming
    })
}

/// What a node finds in an ID token of `staff` with this name, `sub` and `iat`.
pub fn person(state: &State, name: &str, account: &str, iat: u64) -> Option<Person> {
    let identity_provider = state.identity_provider(&principal("staff"))?;
    state
        .person_in(identity_provider, &shown(name, account), iat)
        .ok()
}

/// A person whom no identity provider knows.
pub fn stranger() -> Person {
    Person {
        id: person_id("stranger"),
        identity_provider: principal("staff"),
        identity_provider_changed_at: Revision(0),
        account: SecretHash::of_secret("an account"),
        rule: SecretHash::of_secret("a rule"),
        grant_set: set("base"),
        confirmed_at: 0,
        tenant: None,
    }
}

pub fn log_in(person: Person, key_name: &str) -> Command {
    Command::LogIn(Box::new(LogIn {
        person,
        key: key(key_name),
        lasts_ms: 12 * HOUR_MS,
    }))
}

/// The first step of an interactive run.
pub fn start(agent: &str, secret: &str, person: Option<Person>, is_isolated: bool) -> Command {
    Command::AddEnrolment(EnrolmentSpec {
        secret: SecretHash::of_secret(secret),
        agent: agent_id(agent),
        valid_ms: HOUR_MS,
        lifetime_ms: 6 * HOUR_MS,
        run: Some(Box::new(RunStart {
            is_isolated,
            person,
        })),
    })
}

/// A call to the connection `pay`, with the token that the agent or its instance would have.
pub fn call(state: &State, agent: &SpiffeId, run: Option<InstanceNumber>, digest: u8) -> CallSpec {
    let person = run.and_then(|it| state.instance(it)?.person());
    let connection: chancery_credential::ConnectionName = "pay".parse().unwrap();
    let sets = run.map(InstanceNumber::set_name).into_iter();
    let sets = sets.chain([connection.set_name()]);
    CallSpec {
        subject: person.map_or(agent, |it| &it.id).clone(),
        actors: person.map(|_| agent.clone()).into_iter().collect(),
        owners: (state.agent(agent)).map_or_else(Vec::new, |it| it.terms.owners.to_vec()),
        sets: sets.chain(person.map(|it| it.grant_set.clone())).collect(),
        connection,
        digest: [digest; 32],
        scope: [digest / 100; 32],
        summary: "refunds.create".to_owned(),
        effect: String::new(),
        supersedes: false,
        headers: None,
    }
}

pub const fn reply(number: Revision, answer: CallAnswer) -> Command {
    Command::AnswerCall { number, answer }
}

pub const fn claim(number: Revision, holder: u64, release: bool) -> Command {
    Command::ClaimCall {
        number,
        holder,
        release,
    }
}

impl World {
    /// A cluster with the gateway `g`, the connection `pay`, and the agents `a` and `b`. Ann and Bea
    /// have logged in, and may run `a`.
    pub fn with_people() -> Self {
        let mut world = Self::with_owners_and_set();
        world.must("root", Command::PutGateway(gateway::gateway_spec("g")));
        world.must("root", gateway::create("pay"));
        for name in ["a", "b"] {
            world.must("rita", Command::RegisterAgent(agent_spec(name)));
        }
        world.must("rita", Command::PutIdentityProvider(staff(&["a"])));
        for name in ["ann", "bea"] {
            world.log_in(world.person(name), name).unwrap();
        }
        world
    }

    /// The person in a new ID token, whose `sub` is their name.
    pub fn person(&self, name: &str) -> Person {
        person(&self.state, name, name, self.now_ms / 1_000).unwrap()
    }

    pub fn log_in(&mut self, person: Person, key_name: &str) -> Result<Vec<Event>, Rejection> {
        let actor = Actor::IdentityProvider(principal("staff"));
        let mut stamped = self.stamped(actor, None, log_in(person, key_name));
        stamped.meta.evidence = Evidence::ProviderToken(SecretHash::of_secret(key_name));
        self.apply(stamped)
    }

    /// Starts a run of `a` as the named actor. The instance's key is called `name`.
    pub fn run(&mut self, actor: &str, name: &str, is_isolated: bool) -> InstanceNumber {
        let person = actor.strip_prefix("person:").map(|it| self.person(it));
        self.must(actor, start("a", name, person, is_isolated));
        let command = Command::Enrol {
            key: key(name),
            description: "".into(),
        };
        match answer(&self.with_secret("a", name, command).unwrap()) {
            Answer::Instance(number) => number,
            other => panic!("{other:?}"),
        }
    }
}
