//! Laws L10 and L11: access never outlives its source, and files restore no removed access unnoticed.
//!
//! Half of the histories start at the previous cluster version, and may be raised midway. The model
//! also requires that access with a live source keeps working, so the raise and the leader's sweeps
//! end nothing else.

use std::collections::{BTreeMap, BTreeSet};

use chancery_authority::{
    AgentSpec, Bootstrap, CLUSTER_VERSION, Command, EnrolmentSpec, IdentityProviderSpec,
    MIN_CLUSTER_VERSION, Person, Principal, Role,
};
use chancery_credential::{Grant, SecretHash, SigningKeyNumber, Subject};
use proptest::{
    collection::{btree_set, vec},
    option,
    prelude::*,
    sample::select,
    test_runner::{RngAlgorithm, TestRng, TestRunner},
};

use super::model::{Verdict, require};
use crate::support::{
    World, agent_id, agent_spec, bootstrap, grant,
    histories::config,
    identity_provider::{HOUR_MS, claims, identity_provider},
    key, operator_spec, owner,
    people::{person, person_id, staff},
    principal, set,
};

type Names = BTreeSet<&'static str>;
/// The value that a rule requires of its claim, if the rule exists. The first rule is for the agent
/// `a`, and the second for the template's agents.
type Rules = [Option<&'static str>; 2];

const SCOPES: [&str; 2] = ["read", "write"];
const CLAIMS: [&str; 2] = ["/kubernetes.io/namespace", "owner_id"];

#[derive(Clone, Debug)]
enum Step {
    Raise,
    Sweep,
    /// Sets the template's scopes, or removes it.
    Template(Option<Names>),
    Provider {
        rules: Rules,
        is_reversed: bool,
    },
    Enrol {
        rule: usize,
        repository: u8,
    },
    AddSecret,
    ReplaceMaker,
    UseSecrets,
    LogIn,
    SuspendAndResume,
    /// Sets the keys and scopes of the agent `b`.
    Edit {
        access: Names,
        is_from_files: bool,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let rule = || option::weighted(0.8, select(&["1", "1", "1", "2"][..]));
    let scopes = btree_set(select(&SCOPES[..]), 1..=2);
    let access = btree_set(select(&["k1", "k2", "read", "write"][..]), 0..=3);
    prop_oneof![
        1 => Just(Step::Raise),
        1 => Just(Step::Sweep),
        3 => option::weighted(0.8, scopes).prop_map(Step::Template),
        3 => ([rule(), rule()], any::<bool>())
            .prop_map(|(rules, is_reversed)| Step::Provider { rules, is_reversed }),
        5 => (0..2_usize, 0..2_u8).prop_map(|(rule, repository)| Step::Enrol { rule, repository }),
        3 => select(vec![Step::AddSecret, Step::ReplaceMaker, Step::UseSecrets]),
        2 => select(vec![Step::LogIn, Step::SuspendAndResume]),
        3 => (access, any::<bool>())
            .prop_map(|(access, is_from_files)| Step::Edit { access, is_from_files }),
    ]
}

struct Instance {
    key: String,
    rule: usize,
    has_ended: bool,
    /// Its tokens, each with whether it must be revoked.
    tokens: Vec<(String, bool)>,
}

struct Model {
    world: World,
    signing_key: SigningKeyNumber,
    names: u32,
    template: Option<Names>,
    rules: Rules,
    instances: Vec<Instance>,
    /// Unused secrets, each with whether it names its maker, and whether it must be void.
    secrets: BTreeMap<String, (bool, bool)>,
    /// Logins by their key, each with its ID token and whether both must have ended.
    logins: BTreeMap<String, (Person, bool)>,
    access: Names,
    removed_by_hand: Names,
}

fn with_access(name: &str, access: &Names) -> AgentSpec {
    let (scopes, keys): (Vec<&str>, Vec<_>) = access.iter().partition(|it| SCOPES.contains(it));
    let mut spec = agent_spec(name);
    spec.keys = keys.into_iter().map(key).collect();
    let grant = (!scopes.is_empty()).then(|| Grant {
        scopes: scopes.iter().map(|it| it.parse().unwrap()).collect(),
        ..grant("files:read")
    });
    spec.terms_mut().grants = grant.into_iter().collect();
    spec
}

fn update(spec: AgentSpec) -> Command {
    Command::UpdateAgent {
        spec,
        keep_tokens: false,
        changed_at: None,
    }
}

fn provider(rules: Rules, is_reversed: bool) -> IdentityProviderSpec {
    let mut spec = identity_provider();
    let all = spec.rules.into_iter().zip(rules).zip(CLAIMS);
    let present = all.filter_map(|((mut rule, value), claim)| {
        rule.claims = claims(&[(claim, value?)]);
        Some(rule)
    });
    spec.rules = present.collect();
    if is_reversed {
        spec.rules.reverse();
    }
    spec
}

impl Model {
    fn new(version: u32) -> Self {
        let mut world = World::before_bootstrap();
        let version = Some(version);
        (world.bootstrap(Bootstrap {
            version,
            ..bootstrap()
        }))
        .unwrap();
        let (template, rules) = (Names::from(SCOPES), [Some("1"); 2]);
        let access = Names::from(["k1", "read"]);
        for command in [
            Command::AddOwner {
                name: owner("alice"),
                description: String::new(),
                is_tenant: false,
            },
            Command::PutGrantSet {
                name: set("base"),
                grants: Vec::new(),
                keep_tokens: false,
            },
            Command::RegisterAgent(agent_spec("a")),
            Command::RegisterAgent(with_access("b", &access)),
            Command::RegisterAgent(with_access("template", &template)),
            Command::PutIdentityProvider(provider(rules, false)),
            Command::PutIdentityProvider(staff(&["a"])),
        ] {
            world.must("rita", command);
        }
        let maker = operator_spec("maker", &[Role::Registrar]);
        world.must("root", Command::AddOperator(maker));
        Self {
            signing_key: world.open_signing_key(1, 1),
            world,
            names: 0,
            template: Some(template),
            rules,
            instances: Vec::new(),
            secrets: BTreeMap::new(),
            logins: BTreeMap::new(),
            access,
            removed_by_hand: Names::new(),
        }
    }

    fn is_raised(&self) -> bool {
        self.world.state.version() == CLUSTER_VERSION
    }

    fn new_name(&mut self) -> String {
        self.names += 1;
        format!("name {}", self.names)
    }

    fn revoke_tokens(&mut self, rule: usize) {
        let instances = self.instances.iter_mut().filter(|it| it.rule == rule);
        (instances.flat_map(|it| &mut it.tokens)).for_each(|(_, is_revoked)| *is_revoked = true);
    }

    fn end_instances(&mut self, rule: usize) {
        let instances = self.instances.iter_mut().filter(|it| it.rule == rule);
        instances.for_each(|it| it.has_ended = true);
    }

    fn take(&mut self, step: &Step) -> Verdict {
        match step {
            Step::Raise => self.raise(),
            Step::Sweep => drop(self.world.must("node:1", Command::ExpireRegistrations)),
            Step::Template(scopes) => self.set_template(scopes.as_ref()),
            Step::Provider { rules, is_reversed } => self.set_rules(*rules, *is_reversed),
            Step::Enrol { rule, repository } => self.enrol(*rule, *repository),
            Step::AddSecret => self.add_secret(),
            Step::ReplaceMaker => self.replace_maker(),
            Step::UseSecrets => self.use_secrets()?,
            Step::LogIn => self.log_in(),
            Step::SuspendAndResume => self.suspend_and_resume(),
            Step::Edit {
                access,
                is_from_files,
            } => self.edit(access, *is_from_files)?,
        }
        self.check_instances()?;
        self.check_logins()
    }

    fn raise(&mut self) {
        let was_raised = self.is_raised();
        (self.world).must("root", Command::RaiseVersion(CLUSTER_VERSION));
        for rule in (0..2).filter(|_| !was_raised) {
            if self.rules[rule].is_none() {
                self.end_instances(rule);
                self.revoke_tokens(rule);
            } else if rule == 1 && self.template.is_none() {
                // These tokens run out by themselves, as the template's removal reported.
                self.end_instances(rule);
                let instances = self.instances.iter_mut().filter(|it| it.rule == rule);
                instances.for_each(|it| it.tokens.clear());
            }
        }
    }

    fn set_template(&mut self, scopes: Option<&Names>) {
        let command = match (&self.template, scopes) {
            (_, None) => Command::RemoveAgent(agent_id("template")),
            (None, Some(scopes)) => Command::RegisterAgent(with_access("template", scopes)),
            (Some(_), Some(scopes)) => update(with_access("template", scopes)),
        };
        if self.world.by("rita", command).is_err() {
            return;
        }
        let previous = std::mem::replace(&mut self.template, scopes.cloned());
        let is_narrowed = previous.is_some_and(|it| scopes.is_none_or(|next| !it.is_subset(next)));
        if self.is_raised() && is_narrowed {
            self.revoke_tokens(1);
            if scopes.is_none() {
                self.end_instances(1);
            }
        }
    }

    fn set_rules(&mut self, rules: Rules, is_reversed: bool) {
        let command = match rules {
            [None, None] => Command::RemoveIdentityProvider(principal("ci")),
            _ => Command::PutIdentityProvider(provider(rules, is_reversed)),
        };
        if self.world.by("rita", command).is_err() {
            return;
        }
        let previous = std::mem::replace(&mut self.rules, rules);
        for rule in 0..2 {
            if self.is_raised() && previous[rule].is_some() && previous[rule] != rules[rule] {
                self.end_instances(rule);
                self.revoke_tokens(rule);
            }
        }
    }

    fn enrol(&mut self, rule: usize, repository: u8) {
        let (key, repository) = (self.new_name(), repository.to_string());
        let value = self.rules[rule].unwrap_or("1");
        let shown = [(CLAIMS[rule], value), ("repository_id", &*repository)];
        if self.world.show_token(&key, &shown, &key).is_ok() {
            self.instances.push(Instance {
                key,
                rule,
                has_ended: false,
                tokens: Vec::new(),
            });
        }
    }

    fn add_secret(&mut self) {
        let secret = self.new_name();
        let spec = EnrolmentSpec {
            secret: SecretHash::of_secret(&secret),
            agent: agent_id("a"),
            valid_ms: HOUR_MS,
            lifetime_ms: HOUR_MS,
            run: None,
        };
        self.world.must("maker", Command::AddEnrolment(spec));
        self.secrets.insert(secret, (self.is_raised(), false));
    }

    /// Removes the operator, and gives the name to another.
    fn replace_maker(&mut self) {
        let next = operator_spec("maker", &[Role::Registrar]);
        (self.world).must("root", Command::RemoveOperator(principal("maker")));
        self.world.must("root", Command::AddOperator(next));
        for (names_maker, is_void) in self.secrets.values_mut() {
            *is_void = *names_maker;
        }
    }

    fn use_secrets(&mut self) -> Verdict {
        for (secret, (_, is_void)) in std::mem::take(&mut self.secrets) {
            let (key, description) = (key(&secret), "".into());
            let outcome =
                (self.world).with_secret("a", &secret, Command::Enrol { key, description });
            require(outcome.is_err() == is_void, || {
                format!("L10: a secret whose maker was removed ({is_void}) gives {outcome:?}")
            })?;
        }
        Ok(())
    }

    fn log_in(&mut self) {
        // An eighth login would replace the first.
        if self.logins.values().filter(|(_, ended)| !ended).count() < 4 {
            let (key, ann) = (self.new_name(), self.world.person("ann"));
            self.world.log_in(ann.clone(), &key).unwrap();
            self.logins.insert(key, (ann, false));
        }
    }

    fn suspend_and_resume(&mut self) {
        let ann = Subject::Agent(person_id("ann"));
        self.world.must("rob", Command::Suspend(ann.clone()));
        self.world.pass_ms(4_000);
        self.world.must("rob", Command::Resume(ann));
        let is_raised = self.is_raised();
        (self.logins.values_mut()).for_each(|(_, has_ended)| *has_ended |= is_raised);
    }

    fn edit(&mut self, access: &Names, is_from_files: bool) -> Verdict {
        let command = update(with_access("b", access));
        let restored = self.world.state.access_restored_by(&command);
        let expected = access.intersection(&self.removed_by_hand).count();
        require(restored.len() == expected, || {
            format!(
                "L11: {access:?} restores {restored:?} of {:?}",
                self.removed_by_hand
            )
        })?;
        let mut request = self.world.through(1, "rita", command);
        request.meta.is_from_files = is_from_files;
        self.world.apply(request).unwrap();
        let previous = std::mem::replace(&mut self.access, access.clone());
        if self.is_raised() && !is_from_files {
            self.removed_by_hand.extend(previous);
        }
        self.removed_by_hand.retain(|it| !access.contains(it));
        Ok(())
    }

    fn check_instances(&mut self) -> Verdict {
        let (world, now_s) = (&self.world, self.world.now_ms / 1_000);
        for instance in &mut self.instances {
            let violation = |what: &str| format!("L10: the instance `{}` {what}", instance.key);
            let standing = (world.consumers.directory).active_principal(&key(&instance.key), now_s);
            let has_source = !instance.has_ended && (instance.rule == 0 || self.template.is_some());
            require(standing.is_ok() == has_source, || {
                violation(&format!("has a source ({has_source}), and is {standing:?}"))
            })?;
            for (token, _) in instance.tokens.iter().filter(|(_, is_revoked)| *is_revoked) {
                require(world.validate(token) != "VALID", || {
                    violation("keeps a token")
                })?;
            }
            instance.tokens.retain(|(_, is_revoked)| !is_revoked);
            let Ok(Principal::Agent(agent)) = standing else {
                continue;
            };
            let mut scopes = agent.terms.grants.iter().flat_map(|it| &it.scopes);
            let template = self.template.as_ref().filter(|_| instance.rule == 1);
            let is_within =
                template.is_none_or(|it| scopes.all(|own| it.contains(&*own.to_string())));
            require(is_within, || violation("exceeds its template"))?;
            if instance.tokens.is_empty() {
                let token =
                    (world.consumers).mint_with(key(&instance.key), self.signing_key, now_s);
                instance.tokens.extend(token.map(|it| (it, false)));
            }
        }
        Ok(())
    }

    fn check_logins(&self) -> Verdict {
        let world = &self.world;
        for (name, (ann, has_ended)) in &self.logins {
            let has_key = (world.consumers.directory.active_principal(&key(name), 0)).is_ok();
            let has_token = person(&world.state, "ann", "ann", ann.confirmed_at).is_some();
            require([has_key, has_token] == [!has_ended; 2], || {
                format!(
                    "L10: a login that ended ({has_ended}) has key {has_key}, token {has_token}"
                )
            })?;
        }
        Ok(())
    }
}

#[test]
fn no_access_outlives_its_source_and_files_restore_none_unnoticed() {
    let longer = std::env::var("CHANCERY_HISTORIES").map(|it| it.parse().unwrap());
    let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let mut runner = TestRunner::new_with_rng(config(longer.unwrap_or(80)), rng);
    let versions = select(&[MIN_CLUSTER_VERSION, CLUSTER_VERSION][..]);
    let outcome = runner.run(&(versions, vec(step(), 0..50)), |(version, steps)| {
        let mut model = Model::new(version);
        (steps.iter().try_for_each(|step| model.take(step))).map_err(TestCaseError::fail)
    });
    if let Err(failure) = outcome {
        panic!("{failure}");
    }
}
