//! Generates random steps over few names, so that commands often interact. Records are built field
//! by field, so a new field does not compile until it is generated.

use std::sync::Arc;

use chancery_authority::{
    Actor, AgentSpec, AgentTerms, Checks, Command, EnrolmentSpec, Evidence, GatewaySpec,
    IdentityProviderSpec, IntrospectedCalls, Introspection, KeyChange, Limits, NONCE,
    OperatorChange, OperatorSpec, Operators, People, ProviderKeySource, ProviderRule, Role, Roles,
    Row, ServiceChange, ServiceSpec, SettingsChange, SignIn, Slowing, TokenRules,
};
use chancery_credential::{
    Conditions, Grant, KeyThumbprint, NodeNumber, OwnerName, Revision, SecretHash, Subject,
};

use super::{
    access::{AUDIENCES, CONNECTION, WORKLOADS, enrolment},
    cluster::{Cluster, Request},
};
use crate::support::{
    agent, agent_id, budget, gateway,
    identity_provider::{HOUR_MS, claims},
    key, owner, principal, set,
};

pub const SENSITIVE: &str = "https://pay.example/*";
pub const AGENTS: [&str; 6] = ["a", "b", "template", "ci/1", "ci/2", "job/1"];
pub const KEYS: [&str; 5] = ["k1", "k2", "k3", "k4", "k5"];
pub const BUDGET_SUBJECTS: [&str; 2] = ["a", "owner:alice"];
pub const BUDGET_LIMITS: [u64; 3] = [10, 100, 1_000];
const OWNERS: [&str; 2] = ["alice", "bob"];
/// Tenant names. Every random command sequence starts with `acme` registered.
pub const TENANTS: [&str; 2] = ["acme", "globex"];
const CLAIM_RULES: [&str; 5] = [
    "role=reader scope=read",
    "role={tenant}-writer",
    "role=admin",
    "groups[]=staff",
    "groups[]=payers scope=write",
];
const SETS: [&str; 3] = ["base", "pay", "spare"];
const ADMINS: [&str; 4] = ["anna", "ben", "eve", "eve"];
const REGISTRARS: [&str; 6] = ["rita", "rita", "ron", "tina", "eve", "sso1"];
const RESPONDERS: [&str; 5] = ["rob", "rob", "tina", "anna", "sso3"];
const OPERATORS: [&str; 12] = [
    "root", "anna", "ben", "eve", "rita", "ron", "rob", "ada", "tina", "sso1", "sso2", "sso3",
];
/// Pairs of an SSO operator name and its account id (`sub`). The first two share an account.
pub const ACCOUNTS: [(&str, &str); 3] = [("sso1", "1"), ("sso2", "1"), ("sso3", "2")];
/// The groups at the identity provider, each with its roles and owners.
pub const GROUPS: [(&str, &[Role], &[&str]); 4] = [
    ("admins", &[Role::Admin], &[]),
    ("on-call", &[Role::Responder], &[]),
    ("registry", &[Role::Registrar], &[]),
    ("team", &[Role::Registrar, Role::Responder], &["alice"]),
];

#[expect(clippy::large_enum_variant, reason = "most steps are requests")]
pub enum Step {
    Send(Request),
    Pass(u64),
    BackUp,
    /// The last backup is restored by this operator.
    Restore(&'static str),
}

/// Whether [`Generator::steps`] draws a command with varying fields. The others are sent as samples.
pub const fn has_generator(command: &Command) -> bool {
    match command {
        Command::RegisterAgent(_)
        | Command::RegisterAgents(_) | Command::AddOwner { .. } | Command::UpdateAgent { .. }
        | Command::RemoveAgent(_)
        | Command::Suspend(_)
        | Command::Resume(_)
        | Command::RevokeTokens(_)
        | Command::PutGrantSet { .. }
        | Command::RemoveGrantSet(_)
        | Command::ShareGrantSet { .. }
        | Command::AddOperator(_)
        | Command::UpdateOperator(_)
        | Command::RemoveOperator(_)
        | Command::AddService(_)
        | Command::UpdateService(_)
        | Command::RemoveService(_)
        | Command::PutAudience { .. }
        | Command::RemoveAudience(_)
        | Command::AddEnrolment(_)
        | Command::Enrol { .. }
        | Command::EndInstance(_)
        | Command::PutIdentityProvider(_)
        | Command::RemoveIdentityProvider(_)
        | Command::EnrolByIdentityProvider(_)
        | Command::SetSettings(_)
        | Command::RevokeNode(_)
        | Command::ExpireRegistrations
        | Command::ExpireInstances
        | Command::Approve(_)
        | Command::Decline(_)
        | Command::SignIn(_)
        | Command::PutGateway(_)
        | Command::RemoveGateway(_)
        | Command::PutConnection { .. }
        | Command::RemoveConnection(_)
        | Command::PutRoutes { .. }
        | Command::PutBudget { .. }
        | Command::RemoveBudget(_)
        | Command::PutPrices(_)
        | Command::SignOut => true,
        Command::Bootstrap(_)
        | Command::Tick
        | Command::RevokeToken { .. }
        | Command::OpenEpoch { .. }
        | Command::OpenSigningKey(_)
        | Command::ReleaseSigningKey(_)
        | Command::RetireSigningKey(_)
        | Command::ExpireSigningKey(_)
        | Command::RevokeSigningKey(_)
        | Command::RevokeEpoch(_)
        | Command::AdmitNode(_)
        | Command::RetireNode(_)
        | Command::ReadmitNode { .. }
        | Command::PromoteNode { .. }
        | Command::RemoveNode { .. }
        | Command::PutPool(_)
        | Command::RemovePool { .. }
        | Command::JoinPool(_)
        | Command::RaiseGcHorizon(_)
        | Command::ForgetPrevious(_)
        | Command::CompareState { .. }
        | Command::RaiseVersion(_)
        | Command::RenewInstances(_)
        | Command::BeginRun { .. }
        | Command::OfferIssuingCa { .. }
        | Command::CertifyIssuingCas(_)
        | Command::KeepPublicKey(_)
        | Command::PutTrustDomain(_)
        | Command::RemoveTrustDomain(_)
        | Command::RenewTrustBundle(_)
        | Command::NoteRecords(_)
        | Command::NoteCalls(_)
        | Command::PutRecording { .. }
        | Command::PutProviderPolicy { .. }
        | Command::LeaseBudgets(_)
        | Command::UpdateAccount(_)
        | Command::RaiseFinding(_)
        | Command::CloseFinding { .. }
        | Command::ThrottleAgent { .. }
        // `run_steps` draws these.
        | Command::LogIn(_)
        | Command::ConfirmPeople(_)
        | Command::NotePeople(_)
        | Command::ReleaseNames { .. }
        | Command::ExposeKey(_)
        | Command::HoldCall(_)
        | Command::AnswerCall { .. }
        | Command::ClaimCall { .. }
        | Command::ReportCall { .. } => false,
    }
}

fn grant(audience: &str) -> Grant {
    Grant {
        audience: audience.parse().unwrap(),
        scopes: vec!["read".parse().unwrap()],
        max_ttl_seconds: 60,
        bearer: false,
        limited: None,
    }
}

fn rule(compared: &[(&str, &str)], name: &str, like: Option<&str>) -> ProviderRule {
    ProviderRule {
        claims: claims(compared),
        agent: format!("spiffe://example.org/{name}"),
        like: like.map(agent_id),
        lifetime_ms: HOUR_MS,
        people: None,
        operators: None,
    }
}

fn people(name: &str, grant_set: &str) -> ProviderRule {
    let (grant_set, agents) = (set(grant_set), Vec::new());
    ProviderRule {
        people: Some(Box::new(People { grant_set, agents })),
        ..rule(&[("kind", "person")], name, None)
    }
}

fn provider(name: &str, rules: Vec<ProviderRule>) -> IdentityProviderSpec {
    IdentityProviderSpec {
        name: principal(name),
        issuer: "https://issuer.example".to_owned(),
        audience: name.to_owned(),
        keys: ProviderKeySource::Given("{}".to_owned()),
        review_url: String::new(),
        rules,
        tenant: String::new(),
        account_claim: String::new(),
    }
}

pub fn add_tenant(name: &str) -> Command {
    Command::AddOwner {
        name: owner(name),
        description: String::new(),
        is_tenant: true,
    }
}

/// The SSO provider, with rules for the last `groups` entries of [`GROUPS`].
fn sso(groups: usize) -> IdentityProviderSpec {
    let rule = |(group, roles, owners): &(&str, &[Role], &[&str])| ProviderRule {
        agent: "{email}".to_owned(),
        operators: Some(Box::new(Operators {
            roles: Roles::of(roles),
            owners: owners.iter().map(|name| owner(name)).collect(),
        })),
        ..rule(&[("groups", group)], "", None)
    };
    IdentityProviderSpec {
        issuer: "https://login.example".to_owned(),
        ..provider("sso", GROUPS.iter().rev().take(groups).map(rule).collect())
    }
}

/// The commands that set up the registry before every random history.
pub fn first_registry() -> Vec<Command> {
    let register = |name: &str, keys: &[&str], of: &str, sets: &[&str]| {
        let mut spec = AgentSpec::new(agent_id(name), owner(of), key(name));
        spec.keys = keys.iter().map(|name| key(name)).collect();
        spec.terms_mut().grants = [grant("files")].into();
        spec.terms_mut().grant_sets = sets.iter().map(|name| set(name)).collect();
        Command::RegisterAgent(spec)
    };
    let rules = vec![
        rule(&[("namespace", "prod")], "a", None),
        rule(&[("org", "1")], "ci/{repo}", Some("template")),
        people("people/{sub}", "base"),
    ];
    vec![
        Command::PutGrantSet {
            name: set("pay"),
            grants: vec![
                grant("https://pay.example/v1"),
                gateway::grant_with_rules(CONNECTION, &["/v1/*"]),
            ],
            keep_tokens: false,
        },
        Command::PutGrantSet {
            name: set("spare"),
            grants: Vec::new(),
            keep_tokens: false,
        },
        register("a", &["k1"], "alice", &["base"]),
        register("b", &["k2"], "bob", &["pay"]),
        register("template", &[], "alice", &["pay"]),
        Command::PutIdentityProvider(provider("ci", rules)),
        Command::PutIdentityProvider(sso(GROUPS.len())),
        Command::PutGateway(gateway::gateway_spec("g")),
        gateway::create("pay"),
        budget::put("a", "pay", 100),
    ]
}

pub struct Generator<'a> {
    pub random: u64,
    pub cluster: &'a Cluster,
}

impl<'a> Generator<'a> {
    pub const fn new(random: u64, cluster: &'a Cluster) -> Self {
        Self { random, cluster }
    }

    /// A pseudo-random number below `bound`, from the `SplitMix64` generator.
    pub fn below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ self.random >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ mixed >> 31) % bound as u64) as usize
    }

    pub fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub fn pick<T: Clone>(&mut self, list: &[T]) -> T {
        list[self.below(list.len())].clone()
    }

    pub fn pick_among<T: Clone>(&mut self, list: impl Iterator<Item = T>) -> Option<T> {
        let list: Vec<_> = list.collect();
        (!list.is_empty()).then(|| self.pick(&list))
    }

    fn some<T: Ord>(&mut self, most: usize, mut draw: impl FnMut(&mut Self) -> T) -> Vec<T> {
        let mut list: Vec<_> = (0..self.below(most + 1)).map(|_| draw(self)).collect();
        list.sort();
        list.dedup();
        list
    }

    /// A step that sends `command` from one of the `usual` operators or, one time in ten, from any.
    pub fn by(&mut self, usual: &[&str], command: Command) -> Step {
        let senders = if self.one_in(10) { &OPERATORS } else { usual };
        let mut request = Request::by(self.pick(senders), command);
        request.ahead_ms = if self.one_in(20) { 20_000 } else { 0 };
        Step::Send(request)
    }

    pub fn steps(&mut self) -> Vec<Step> {
        let state = &self.cluster.state;
        let has_pending = state.all_pending().next().is_some();
        let step = match self.below(if has_pending { 123 } else { 108 }) {
            0..38 => self.registry().map(|it| self.by(&REGISTRARS, it)),
            38..52 => self.suspension().map(|it| self.by(&RESPONDERS, it)),
            52..70 => self.enrolment(),
            70..78 => Some(self.rules()).map(|it| self.by(&REGISTRARS, it)),
            78..86 => Some(self.administration()).map(|it| self.by(&ADMINS, it)),
            86..90 => Some(self.sign_in()),
            90..94 => {
                let sample = self.pick(&self.cluster.samples);
                Some(match self.one_in(2) {
                    true => self.by(&OPERATORS, sample.command),
                    false => Step::Send(sample),
                })
            }
            94..97 => {
                let passed = Step::Pass(self.pick(&[5_000, 90_000, 2 * HOUR_MS]));
                let expire = [Command::ExpireRegistrations, Command::ExpireInstances];
                let expire = expire.map(|it| Step::Send(Request::by("node:1", it)));
                return [passed].into_iter().chain(expire).collect();
            }
            97 => Some(Step::BackUp),
            98 if self.one_in(2) => Some(Step::Restore(self.pick(&["anna", "rob", "rita"]))),
            99 if has_pending && self.one_in(3) => return self.flood(),
            98 | 99 => Some(self.by(&["sso1", "sso3"], Command::SignOut)),
            100..104 => Some(self.gateways()).map(|it| self.by(&ADMINS, it)),
            104..108 => Some(self.budget()).map(|it| self.by(&REGISTRARS, it)),
            _ => self.decision(),
        };
        step.into_iter().collect()
    }

    /// Generates steps that mostly have Tess, a team-limited registrar, change agents while other
    /// operators set budgets and throttles.
    pub fn team_steps(&mut self) -> Vec<Step> {
        let send = |name, command| vec![Step::Send(Request::by(name, command))];
        let name = self.pick(&AGENTS);
        let mut spec = self.agent(name, name);
        if !self.one_in(3) {
            spec.terms_mut().grants = [].into();
            spec.terms_mut().grant_sets = [].into();
        }
        let (agent, state) = (agent_id(name), &self.cluster.state);
        match self.below(20) {
            0 => send(
                "rita",
                budget::put(
                    self.pick(&["template", "owner:alice", "owner:bob"]),
                    "pay",
                    10,
                ),
            ),
            1 => {
                let slow = Slowing {
                    tokens: 5,
                    lasts_ms: HOUR_MS,
                };
                send("rob", Command::ThrottleAgent { agent, slow })
            }
            2 | 3 => send("tess", Command::RemoveAgent(agent)),
            4 => {
                let pending = self.pick_among(state.all_pending());
                pending.map_or_else(Vec::new, |it| send("tess", Command::Decline(it.number)))
            }
            5 => send("tess", self.budget()),
            6..13 if state.agent(&agent).is_none() => send("tess", Command::RegisterAgent(spec)),
            6..13 => send(
                "tess",
                Command::UpdateAgent {
                    spec,
                    keep_tokens: true,
                    changed_at: None,
                },
            ),
            _ => self.steps(),
        }
    }

    fn grant(&mut self) -> Grant {
        let audience = if self.one_in(10) {
            self.pick(&["*", "*", "connection:*"])
        } else {
            self.pick(&AUDIENCES)
        };
        let has_rule = self.one_in(4) != (audience == CONNECTION);
        let rule = has_rule.then(|| gateway::rule(self.pick(&["/*", "/v1/*"])));
        let conditions = Conditions {
            from: 0,
            until: 0,
            depth: self.pick(&[None, None, Some(0)]),
            tool_calls: Vec::from_iter(rule),
        };
        Grant {
            audience: audience.parse().unwrap(),
            scopes: vec![self.pick(&["read", "read", "*"]).parse().unwrap()],
            max_ttl_seconds: self.pick(&[60, 60, 0]),
            bearer: self.one_in(5),
            limited: conditions.boxed(),
        }
    }

    fn key(&mut self) -> KeyThumbprint {
        key(self.pick(&KEYS))
    }

    fn owner(&mut self) -> OwnerName {
        let is_tenant = self.one_in(4);
        owner(self.pick(if is_tenant { &TENANTS } else { &OWNERS }))
    }

    fn owners(&mut self) -> Vec<OwnerName> {
        self.some(2, Self::owner)
    }

    fn token_rules(&mut self) -> TokenRules {
        let mut claims = CLAIM_RULES.to_vec();
        claims.retain(|_| self.one_in(2));
        let onward = self.some(2, |it| format!("read {} read", it.pick(&AUDIENCES[1..])));
        TokenRules {
            claims: self
                .one_in(2)
                .then(|| claims.iter().map(|it| it.parse().unwrap()).collect()),
            onward: self
                .one_in(2)
                .then(|| onward.iter().map(|it| it.parse().unwrap()).collect()),
            ttl_s: self.pick(&[None, None, None, Some(0), Some(30)]),
        }
    }

    fn expiry(&mut self) -> u64 {
        let now_s = self.cluster.now_ms / 1_000;
        self.pick(&[0, 0, now_s + 60, now_s + 3_600])
    }

    /// A random registration for `name`. If agent `like` exists, copies it except for one field.
    fn agent(&mut self, name: &str, like: &str) -> AgentSpec {
        let like = self.cluster.state.agent(&agent_id(like));
        let changed = self.pick(&[
            "grants", "grants", "sets", "owners", "keys", "rate", "expiry",
        ]);
        let [grants, sets, owners, keys, rate, expiry] =
            ["grants", "sets", "owners", "keys", "rate", "expiry"]
                .map(|field| like.filter(|_| field != changed));
        let mut new_owners = self.owners();
        new_owners.extend(new_owners.is_empty().then(|| owner(self.pick(&OWNERS))));
        let new_grants = self.some(2, Self::grant).into();
        let new_sets = self.some(2, |it| set(it.pick(&SETS))).into();
        let new_keys = self.some(2, Self::key).into();
        let any_tenant = like.is_some_and(|it| it.terms.limits.any_tenant) != self.one_in(8);
        AgentSpec {
            id: agent_id(name),
            keys: keys.map_or(new_keys, |it| it.keys.clone()),
            terms: Arc::new(AgentTerms {
                owners: owners.map_or(new_owners.into(), |it| it.terms.owners.clone()),
                grants: grants.map_or(new_grants, |it| it.terms.grants.clone()),
                grant_sets: sets.map_or(new_sets, |it| it.terms.grant_sets.clone()),
                limits: Limits {
                    rate: rate.map_or(self.pick(&[0, 5, 50]), |it| it.terms.limits.rate),
                    people_only: false,
                    any_tenant,
                },
            }),
            expires_at: expiry.map_or(self.expiry(), |it| it.expires_at),
            description: "".into(),
        }
    }

    fn introspection(&mut self) -> Introspection {
        use IntrospectedCalls::{Record, SelfReported, Throttle};
        let (binding, tool_limits) = (self.one_in(3), self.one_in(3));
        Introspection {
            checks: self.one_in(2).then_some(Checks {
                binding,
                tool_limits,
            }),
            calls: self.pick(&[None, None, Some(Throttle), Some(Record), Some(SelfReported)]),
        }
    }

    fn registry(&mut self) -> Option<Command> {
        let state = &self.cluster.state;
        let is_registered = |name: &&str| state.agent(&agent_id(name)).is_some();
        let present = self.pick_among(AGENTS.into_iter().filter(is_registered));
        let (any, other) = (self.pick(&AGENTS), self.pick(&AGENTS));
        let absent = self.pick_among(AGENTS.into_iter().filter(|it| !is_registered(it)));
        let absent = absent.filter(|_| !self.one_in(8)).unwrap_or(any);
        let key_change = KeyChange {
            added: self.some(1, |it| key(it.pick(&["s1", "s2"]))),
            removed: self.some(1, |it| key(it.pick(&["s", "s1"]))),
        };
        Some(match self.below(52) {
            0..16 => Command::UpdateAgent {
                spec: self.agent(present?, present?),
                keep_tokens: self.one_in(2),
                changed_at: None,
            },
            16..22 => Command::RegisterAgent(self.agent(absent, other)),
            22..24 => Command::RegisterAgents(vec![self.agent(absent, "nobody")]),
            24..28 => Command::RemoveAgent(agent_id(present?)),
            28..33 => Command::PutGrantSet {
                name: set(self.pick(&SETS)),
                grants: self.some(2, Self::grant),
                keep_tokens: self.one_in(2),
            },
            33 => Command::RemoveGrantSet(set(self.pick(&["base", "pay", "spare", "spare"]))),
            34 => Command::ShareGrantSet {
                name: set(self.pick(&SETS)),
                owners: self.owners(),
            },
            35 => Command::AddService(ServiceSpec {
                name: principal(self.pick(&["s", "t"])),
                audiences: vec![self.pick(&AUDIENCES).parse().unwrap()],
                keys: vec![key(self.pick(&["s", "s2"]))],
                introspection: self.introspection(),
            }),
            36 => Command::UpdateService(ServiceChange {
                name: principal("s"),
                audiences: Some(vec![self.pick(&AUDIENCES).parse().unwrap()]),
                keys: key_change,
                introspection: self.introspection(),
            }),
            44 => add_tenant(self.pick(&TENANTS)),
            45 => Command::RemoveAudience(self.pick_among(state.audiences())?.audience.clone()),
            37..42 | 46.. => Command::PutAudience {
                audience: self.pick(&AUDIENCES[1..]).parse().unwrap(),
                algorithm: None,
                status_list: None,
                agent: self
                    .pick(&[
                        None,
                        Some(None),
                        Some(present),
                        Some(present),
                        Some(Some(any)),
                    ])
                    .map(|name| name.map(agent_id)),
                introspection: self.introspection(),
                token_rules: self.token_rules(),
            },
            42 => Command::RemoveAudience(self.pick(&AUDIENCES[2..]).parse().unwrap()),
            _ => Command::RemoveService(principal(self.pick(&["s", "t"]))),
        })
    }

    fn suspension(&mut self) -> Option<Command> {
        let state = &self.cluster.state;
        if self.one_in(3) {
            let suspended = state.rows().filter_map(|row| match row {
                Row::Suspension(subject, _) => Some(subject),
                _ => None,
            });
            return self.pick_among(suspended).map(Command::Resume);
        }
        let subject = match self.below(16) {
            0..4 => agent(self.pick(&["a", "b", "template", "ci/1"])),
            4..6 => agent(self.pick(&["people/ann", "staff/ann"])),
            6..9 => Subject::Owner(self.owner()),
            9..12 => Subject::GrantSet(set(self.pick(&SETS[..2]))),
            12..15 => self.pick_among(state.instances())?.number.subject(),
            _ => Subject::Everything,
        };
        Some(match self.one_in(8) {
            true => Command::RevokeTokens(subject),
            false => Command::Suspend(subject),
        })
    }

    fn enrolment(&mut self) -> Option<Step> {
        let state = &self.cluster.state;
        let secret = SecretHash::of_secret(&self.random.to_string());
        let new_key = if self.one_in(2) {
            self.key()
        } else {
            key(&self.random.to_string())
        };
        Some(match self.below(18) {
            0..4 => {
                let spec = EnrolmentSpec {
                    secret,
                    agent: self.pick_among(state.agents_after(None))?.id.clone(),
                    valid_ms: 3 * HOUR_MS,
                    lifetime_ms: HOUR_MS,
                    run: None,
                };
                self.by(&REGISTRARS, Command::AddEnrolment(spec))
            }
            4..7 => {
                let open = state.rows().filter_map(|row| match row {
                    Row::Enrolment(record) => Some(record),
                    _ => None,
                });
                let open = self.pick_among(open)?;
                let command = Command::Enrol {
                    key: new_key,
                    description: "".into(),
                };
                let evidence = Evidence::EnrolmentSecret(open.secret);
                Step::Send(Request::of(
                    Actor::Agent(open.agent.clone()),
                    evidence,
                    command,
                ))
            }
            7..15 => {
                let identity_provider = state
                    .identity_providers()
                    .filter(|it| !it.spec.has_operators());
                let (identity_provider, workload) =
                    (self.pick_among(identity_provider)?, self.pick(&WORKLOADS));
                Step::Send(enrolment(
                    state,
                    identity_provider,
                    workload,
                    secret,
                    new_key,
                ))
            }
            _ => {
                let instance = self.pick_among(state.instances())?;
                let command = Command::EndInstance(instance.number);
                let itself = Actor::Agent(instance.agent.clone());
                match self.one_in(3) {
                    true => Step::Send(Request::of(itself, Some(instance.key).into(), command)),
                    false => self.by(&REGISTRARS, command),
                }
            }
        })
    }

    fn rules(&mut self) -> Command {
        let name = self.pick(&["ci", "ci", "ci", "other"]);
        if self.one_in(6) {
            return Command::RemoveIdentityProvider(principal(name));
        }
        let jobs = self.pick(&["ci/{repo}", "ci/{repo}", "job/{repo}", "ci/{name}"]);
        let persons = self.pick(&["people/{sub}", "staff/{sub}", "staff/{email}"]);
        let mut rules = vec![
            rule(&[("namespace", "prod")], self.pick(&["a", "a", "b"]), None),
            rule(
                &[("org", "1")],
                jobs,
                Some(self.pick(&["template", "template", "a", "ci/1"])),
            ),
            people(persons, self.pick(&SETS[..2])),
            rule(&[("repo", "1")], "b", None),
        ];
        rules.retain(|_| !self.one_in(4));
        if self.one_in(4) {
            rules.reverse();
        }
        let mut spec = provider(name, rules);
        if spec.rules.iter().any(|it| it.people.is_some()) {
            self.pick(&["", "", "{org}", "globex"])
                .clone_into(&mut spec.tenant);
        }
        Command::PutIdentityProvider(spec)
    }

    fn administration(&mut self) -> Command {
        let name = self.pick(&["eve", "eve", "eve", "ben", "rita", "tina", "sso3", "olga"]);
        let roles: Roles = self.some(4, |it| it.pick(&Role::ALL)).into_iter().collect();
        let spare_key = key(&format!("{name}'s other"));
        match self.below(16) {
            0..4 => Command::RemoveOperator(principal(name)),
            4..10 => Command::UpdateOperator(OperatorChange {
                name: principal(name),
                roles: self.one_in(2).then_some(roles),
                keys: KeyChange {
                    added: self.some(1, |_| spare_key),
                    removed: self.some(1, |_| spare_key),
                },
                expires_at: self.one_in(4).then(|| self.expiry()),
                owners: self.one_in(4).then(|| self.owners()),
            }),
            10..12 => Command::AddOperator(OperatorSpec {
                name: principal(self.pick(&["olga", "eve"])),
                roles,
                keys: vec![key(self.pick(&["olga", "eve"]))],
                expires_at: self.expiry(),
                owners: Vec::new(),
            }),
            12 => Command::RevokeNode(NodeNumber(1)),
            13 if self.one_in(3) => Command::RemoveIdentityProvider(principal("sso")),
            13 => Command::PutIdentityProvider(sso(self.pick(&[3, 4]))),
            _ => Command::SetSettings(SettingsChange {
                sensitive: Some(
                    [SENSITIVE, CONNECTION, self.pick(&AUDIENCES)]
                        .map(|it| it.parse().unwrap())
                        .into(),
                ),
                ..SettingsChange::default()
            }),
        }
    }

    fn gateways(&mut self) -> Command {
        let gateway = principal(self.pick(&["g", "g", "h", "s"]));
        let name = self.pick(&["pay", "chat"]);
        match self.below(6) {
            0 | 1 => Command::PutGateway(GatewaySpec {
                name: gateway,
                keys: vec![key(self.pick(&["g", "g2", "k1"]))],
                addresses: vec![self.pick(&["g.example:1", "g.example:2"]).to_owned()],
            }),
            2 => Command::RemoveGateway(gateway),
            4 if self.one_in(2) => gateway::routes(name, self.pick(&["", "a", "b"])),
            3 | 4 => {
                let mut connection = gateway::connection(name);
                connection.spec.upstreams[0].port = self.pick(&[443, 8443]);
                connection.secret.as_mut().unwrap().ciphertext = [self.pick(&[1, 2])].into();
                let present = self.cluster.state.connection(name);
                gateway::put(connection, present.map(|it| it.changed_at))
            }
            _ => gateway::remove(name),
        }
    }

    fn budget(&mut self) -> Command {
        let (subject, connection) = (
            self.pick(&BUDGET_SUBJECTS),
            self.pick(&["pay", "pay", "chat"]),
        );
        if self.one_in(4) {
            let current = self.cluster.state.prices(&connection.parse().unwrap());
            let replaces = current.map_or(0, |it| it.revision.0);
            return budget::prices(connection, replaces, &[("m", self.pick(&BUDGET_LIMITS))]);
        }
        match self.one_in(3) {
            true => budget::remove(subject, connection),
            false => budget::put(subject, connection, self.pick(&BUDGET_LIMITS)),
        }
    }

    fn sign_in(&mut self) -> Step {
        let (name, account) = self.pick(&ACCOUNTS);
        let nonce = key(name).to_string();
        let groups = self.some(3, |it| ("groups", it.pick(&GROUPS).0));
        let shown = [
            &[("email", name)],
            &*groups,
            &[(NONCE, &nonce), ("sub", account)],
        ]
        .concat();
        let identity_provider = self.cluster.state.identity_provider(&principal("sso"));
        let command = Command::SignIn(SignIn {
            name: principal(name),
            identity_provider_changed_at: identity_provider.map_or(Revision(0), |it| it.changed_at),
            claims: claims(&shown),
            valid_ms: HOUR_MS,
            key: key(name),
            lasts_ms: HOUR_MS,
        });
        let token = Evidence::ProviderToken(SecretHash::of_secret(&self.random.to_string()));
        Step::Send(Request::of(
            Actor::IdentityProvider(principal("sso")),
            token,
            command,
        ))
    }

    fn decision(&mut self) -> Option<Step> {
        let number = self.pick_among(self.cluster.state.all_pending())?.number;
        let command = match self.one_in(3) {
            true => Command::Decline(number),
            false => Command::Approve(number),
        };
        Some(self.by(&["anna", "ben", "eve", "eve", "ron", "sso2"], command))
    }

    /// Steps in which Eve fills the approval queue, and Anna then requests Eve's removal.
    fn flood(&mut self) -> Vec<Step> {
        let change = |seconds| {
            Command::SetSettings(SettingsChange {
                ttl_default_s: Some(seconds),
                ..SettingsChange::default()
            })
        };
        let flood = (100..165).map(|seconds| Request::by("eve", change(seconds)));
        let removal = Request::by("anna", Command::RemoveOperator(principal("eve")));
        flood.chain([removal]).map(Step::Send).collect()
    }
}
