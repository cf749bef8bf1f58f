//! Random histories over a small world, in which most commands have an effect.

use chancery_authority::{
    AgentSpec, Command, KeyChange, OperatorChange, Promotion, Role, Roles, ServiceChange, Stamped,
};
use chancery_credential::{
    EpochNumber, Grant, NodeNumber, Revision, SigningKeyNumber, Subject, TokenId,
};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use super::{
    World, agent_id, agent_spec, grant, key, later_peer_key, node_spec, operator_spec, owner,
    principal, service_spec, set, signing_key,
};

pub const AGENTS: [&str; 3] = ["a", "b", "c"];
pub const OWNERS: [&str; 3] = ["alice", "bob", "carol"];
pub const SETS: [&str; 3] = ["base", "more", "none"];
pub const KEYS: [&str; 6] = ["a", "b", "c", "k", "root", "olga"];
const GRANTS: [&str; 5] = ["files:read", "files:*", "mail:send", "*:*", "mail:list"];

/// One step of a history: an action, some time after the last.
#[derive(Clone, Debug)]
pub struct Step {
    pub pause_ms: u64,
    /// How long the request took to arrive.
    pub delay_ms: u64,
    /// The sender's name; `None` selects a default sender that is authorized for the command.
    pub by: Option<&'static str>,
    /// The node that receives the request; `None` selects one that is not quarantined.
    pub via: Option<u64>,
    pub action: Action,
}

/// An action of a step. Some become a command only when the state is known.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant)]
pub enum Action {
    Send(Command),
    /// A signing key registration. `stale` names an outdated epoch and predecessor, and `forged`
    /// has a wrong signature.
    Open {
        node: u64,
        process: u64,
        key: u64,
        stale: bool,
        forged: bool,
    },
    /// Advances the garbage-collection horizon to `back` revisions ago or, with `to_candidate`, to
    /// the nearest eligible revision before that.
    Raise {
        back: u64,
        to_candidate: bool,
    },
    /// The command `back` entries ago once more; with `reuse`, as another command under the same
    /// request id.
    Retry {
        back: usize,
        reuse: bool,
    },
}

impl Step {
    /// The log entry for this step in this world.
    pub fn resolve(&self, world: &mut World) -> Stamped {
        world.pass_ms(self.pause_ms);
        let command = match &self.action {
            Action::Send(command) => dated(command.clone(), world.now_ms),
            Action::Open { .. } => Command::OpenSigningKey(self.open(world)),
            Action::Raise { back, to_candidate } => {
                let at = Revision(world.state.revision().0.saturating_sub(*back));
                let candidate = world.state.gc_horizon_candidate(at);
                Command::RaiseGcHorizon(candidate.filter(|_| *to_candidate).unwrap_or(at))
            }
            Action::Retry { back, reuse } => return self.retry(world, *back, *reuse),
        };
        let name = self.by.unwrap_or_else(|| usual_sender(&command));
        let mut stamped = match self.via {
            Some(via) => world.through(via, name, command),
            None => {
                let (actor, key) = World::actor(name);
                world.stamped(actor, key, command)
            }
        };
        stamped.meta.request.time_ms -= self.delay_ms;
        stamped
    }

    fn open(&self, world: &World) -> chancery_authority::OpenSigningKey {
        let Action::Open {
            node,
            process,
            key,
            stale,
            forged,
        } = self.action
        else {
            unreachable!("asked of Open only")
        };
        let signing = signing_key(key);
        let mut request = if stale {
            let node = NodeNumber(node);
            World::proved(
                node,
                EpochNumber(1),
                process,
                Some(SigningKeyNumber(1)),
                &signing,
            )
        } else {
            world.open_request(node, process, &signing)
        };
        if forged {
            request.key_signatures[0][5] ^= 0x40;
        }
        request
    }

    fn retry(&self, world: &mut World, back: usize, reuse: bool) -> Stamped {
        let at = world.log.len().saturating_sub(back + 1);
        let mut stamped = world.log[at].1.clone();
        stamped.stamp.time_ms = world.now_ms;
        if reuse {
            stamped.meta.digest[0] ^= 1;
        }
        stamped
    }
}

/// Converts the command's relative expiry times to absolute times, counted from `now_ms`.
fn dated(mut command: Command, now_ms: u64) -> Command {
    let expires_at = match &mut command {
        Command::RegisterAgents(specs) => {
            let ends = specs.iter_mut().map(|spec| &mut spec.expires_at);
            ends.filter(|end| **end > 0)
                .for_each(|end| *end += now_ms / 1_000);
            return command;
        }
        Command::RegisterAgent(spec) | Command::UpdateAgent { spec, .. } => &mut spec.expires_at,
        Command::AddOperator(spec) => &mut spec.expires_at,
        Command::UpdateOperator(change) => match &mut change.expires_at {
            Some(expires_at) => expires_at,
            None => return command,
        },
        _ => return command,
    };
    if *expires_at > 0 {
        *expires_at += now_ms / 1_000;
    }
    command
}

/// A sender that may send the command.
fn usual_sender(command: &Command) -> &'static str {
    match command {
        Command::Tick
        | Command::ReleaseSigningKey(_)
        | Command::RetireSigningKey(_)
        | Command::ExpireSigningKey(_)
        | Command::ExpireRegistrations
        | Command::ForgetPrevious(_)
        | Command::CompareState { .. } => "node:1",
        Command::RaiseGcHorizon(_) => "node:2",
        Command::OpenSigningKey(request) => match request.node.0 {
            1 => "node:1",
            2 => "node:2",
            _ => "node:3",
        },
        Command::Suspend(_)
        | Command::Resume(_)
        | Command::RevokeTokens(_)
        | Command::RevokeToken { .. } => "rob",
        Command::RegisterAgent(_)
        | Command::RegisterAgents(_)
        | Command::UpdateAgent { .. }
        | Command::RemoveAgent(_)
        | Command::AddOwner { .. }
        | Command::PutGrantSet { .. }
        | Command::RemoveGrantSet(_)
        | Command::AddService(_)
        | Command::UpdateService(_)
        | Command::RemoveService(_) => "rita",
        _ => "root",
    }
}

/// A configuration that runs `cases` random histories, and prints failures instead of saving them.
/// The histories are the same in each run, unless `PROPTEST_RNG_SEED` selects others.
pub fn config(cases: u32) -> ProptestConfig {
    let default = ProptestConfig::default();
    ProptestConfig {
        cases,
        failure_persistence: None,
        rng_seed: match default.rng_seed {
            RngSeed::Random => RngSeed::Fixed(1),
            RngSeed::Fixed(seed) => RngSeed::Fixed(seed),
        },
        ..default
    }
}

pub fn history(length: usize) -> impl Strategy<Value = Vec<Step>> {
    prop::collection::vec(step(), length / 4..length)
}

fn step() -> impl Strategy<Value = Step> {
    let pause = prop_oneof![
        18 => 0..2_000_u64,
        1 => Just(61_000),
        1 => Just(3_600_000),
    ];
    let by = prop_oneof![
        12 => Just(None),
        1 => select(vec![
            "root", "rita", "rob", "ada", "olga", "agent:a", "agent:b", "service:s", "node:1",
            "node:2", "node:9",
        ]).prop_map(Some),
    ];
    let via = prop_oneof![8 => Just(None), 2 => (1..5_u64).prop_map(Some)];
    let delayed = prop_oneof![6 => Just(0), 2 => 0..10_000_u64];
    let step = (pause, delayed, by, via, action());
    step.prop_map(|(pause_ms, delay_ms, by, via, action)| Step {
        pause_ms,
        delay_ms,
        by,
        via,
        action,
    })
}

fn action() -> impl Strategy<Value = Action> {
    let open = (
        1..4_u64,
        0..3_u64,
        0..40_u64,
        prop::bool::weighted(0.1),
        prop::bool::weighted(0.1),
    )
        .prop_map(|(node, process, key, stale, forged)| Action::Open {
            node,
            process,
            key,
            stale,
            forged,
        });
    prop_oneof![
        6 => registry().prop_map(Action::Send),
        5 => revocation().prop_map(Action::Send),
        4 => issuing().prop_map(Action::Send),
        4 => open,
        1 => (0..20_u64, prop::bool::weighted(0.8))
            .prop_map(|(back, to_candidate)| Action::Raise { back, to_candidate }),
        1 => (0..6_usize, any::<bool>()).prop_map(|(back, reuse)| Action::Retry { back, reuse }),
    ]
}

fn registry() -> impl Strategy<Value = Command> {
    let add_owner = select(&OWNERS[..]).prop_map(|name| Command::AddOwner {
        name: owner(name),
        description: String::new(),
        is_tenant: false,
    });
    let put_set =
        (select(&SETS[..2]), grants(), any::<bool>()).prop_map(|(name, grants, keep_tokens)| {
            Command::PutGrantSet {
                name: set(name),
                grants,
                keep_tokens,
            }
        });
    let add_operator = (
        any::<bool>(),
        select(&KEYS[..]),
        prop_oneof![2 => Just(0), 1 => Just(900)],
    )
        .prop_map(|(admin, named, lasts_s)| {
            let role = if admin { Role::Admin } else { Role::Auditor };
            let mut spec = operator_spec("olga", &[role]);
            spec.keys = vec![key(named)];
            spec.expires_at = lasts_s;
            Command::AddOperator(spec)
        });
    let key_change = || {
        let keys = || prop::collection::vec(select(&KEYS[..]), 0..2);
        (keys(), keys()).prop_map(|(added, removed)| KeyChange {
            added: added.into_iter().map(key).collect(),
            removed: removed.into_iter().map(key).collect(),
        })
    };
    let update_operator = (
        select(vec!["root", "olga", "ada"]),
        prop::option::of(prop::bool::ANY),
        key_change(),
        prop::option::of(prop_oneof![2 => Just(0), 1 => Just(900)]),
    )
        .prop_map(|(name, admin, keys, expires_at)| {
            let role = |admin| if admin { Role::Admin } else { Role::Auditor };
            Command::UpdateOperator(OperatorChange {
                name: principal(name),
                roles: admin.map(|admin| Roles::of(&[role(admin)])),
                keys,
                expires_at,
                owners: None,
            })
        });
    let update_service = key_change().prop_map(|keys| {
        Command::UpdateService(ServiceChange {
            name: principal("s"),
            audiences: None,
            keys,
            introspection: Default::default(),
        })
    });
    let remove_operator = select(vec!["root", "olga", "ada"])
        .prop_map(|name| Command::RemoveOperator(principal(name)));
    let update =
        (spec(), prop::bool::weighted(0.2)).prop_map(|(spec, keep_tokens)| Command::UpdateAgent {
            spec,
            keep_tokens,
            changed_at: None,
        });
    prop_oneof![
        5 => spec().prop_map(Command::RegisterAgent),
        2 => prop::collection::vec(spec(), 1..4).prop_map(Command::RegisterAgents),
        5 => update,
        2 => agent_name().prop_map(|name| Command::RemoveAgent(agent_id(name))),
        1 => add_owner,
        3 => put_set,
        2 => some_set().prop_map(|name| Command::RemoveGrantSet(set(name))),
        2 => add_operator,
        2 => update_operator,
        1 => update_service,
        1 => remove_operator,
        1 => Just(Command::AddService(service_spec("s"))),
        1 => Just(Command::RemoveService(principal("s"))),
        1 => (1..5_u64).prop_map(|number| Command::AdmitNode(node_spec(number))),
    ]
}

fn revocation() -> impl Strategy<Value = Command> {
    let token =
        (1..6_u32, 0..3_u8, prop::option::of(agent_name())).prop_map(|(issuer, random, agent)| {
            Command::RevokeToken {
                // The ids that `Consumers::mint` draws begin at 1.
                token: TokenId::new(SigningKeyNumber(issuer), {
                    let mut bytes = [0; 12];
                    bytes[7] = random + 1;
                    bytes
                }),
                agent: agent.map(agent_id),
            }
        });
    prop_oneof![
        3 => subject().prop_map(Command::Suspend),
        4 => subject().prop_map(Command::Resume),
        3 => subject().prop_map(Command::RevokeTokens),
        2 => token,
    ]
}

fn issuing() -> impl Strategy<Value = Command> {
    let issuer = || (1..8_u32).prop_map(SigningKeyNumber);
    let node = || (1..4_u64).prop_map(NodeNumber);
    let caps = select(vec![600_u64, 900, 3_599, 3_600]);
    let set_settings = caps.prop_map(|ttl_cap_s| {
        Command::SetSettings(chancery_authority::SettingsChange {
            ttl_cap_s: Some(ttl_cap_s),
            ..Default::default()
        })
    });
    prop_oneof![
        3 => Just(Command::Tick),
        2 => any::<bool>().prop_map(|emergency| Command::OpenEpoch { emergency }),
        3 => issuer().prop_map(Command::RetireSigningKey),
        3 => issuer().prop_map(Command::ExpireSigningKey),
        1 => issuer().prop_map(Command::RevokeSigningKey),
        1 => (0..5_u64).prop_map(|number| Command::RevokeEpoch(EpochNumber(number))),
        1 => node().prop_map(Command::RevokeNode),
        1 => node().prop_map(Command::RetireNode),
        1 => (node(), select(vec![Promotion::Learner, Promotion::Voter, Promotion::Leader]))
            .prop_map(|(node, promotion)| Command::PromoteNode { node, promotion }),
        // Never remove node 1, because a cluster without nodes accepts no requests.
        1 => (2..4_u64, 0..2_u64).prop_map(|(number, times)| Command::RemoveNode {
            node: NodeNumber(number),
            key: later_peer_key(number, times).public().thumbprint(),
        }),
        3 => readmission(),
        1 => set_settings,
        2 => Just(Command::ExpireRegistrations),
        1 => (0..400_u64).prop_map(|at| Command::CompareState {
            at: Revision(at),
            digest: [9; 32],
        }),
    ]
}

/// Readmits a node, mostly with a key of its own, old or new.
fn readmission() -> impl Strategy<Value = Command> {
    let key_owner = prop_oneof![9 => Just(None), 1 => (1..4_u64).prop_map(Some)];
    (1..4_u64, key_owner, 0..4_u64).prop_map(|(number, key_owner, times)| {
        let peer_key = later_peer_key(key_owner.unwrap_or(number), times);
        Command::ReadmitNode {
            node: NodeNumber(number),
            peer_key: peer_key.public().clone(),
        }
    })
}

fn agent_name() -> impl Strategy<Value = &'static str> {
    select(&AGENTS[..])
}

pub fn subject() -> impl Strategy<Value = Subject> {
    prop_oneof![
        6 => agent_name().prop_map(super::agent),
        3 => select(&OWNERS[..2]).prop_map(|name| Subject::Owner(owner(name))),
        3 => some_set().prop_map(|name| Subject::GrantSet(set(name))),
        1 => Just(Subject::Everything),
    ]
}

fn grants() -> impl Strategy<Value = Vec<Grant>> {
    prop::collection::vec(select(&GRANTS[..]).prop_map(grant), 0..3)
}

/// An agent, mostly with owners and sets that exist, and with its own key.
fn spec() -> impl Strategy<Value = AgentSpec> {
    let keys = prop_oneof![
        6 => Just(vec![]),
        2 => Just(vec!["k"]),
        1 => select(&KEYS[..]).prop_map(|name| vec![name]),
    ];
    (
        agent_name(),
        prop::collection::vec(select(&OWNERS[..]), 1..3),
        (keys, prop::bool::weighted(0.9)),
        grants(),
        prop::collection::vec(some_set(), 0..3),
        select(vec![0_u32, 0, 5, 10]),
        prop_oneof![6 => Just(0_u64), 2 => Just(50_000), 1 => Just(5)],
    )
        .prop_map(
            |(name, owners, (mut keys, own), grants, sets, rate, lasts_s)| {
                if own || keys.is_empty() {
                    keys.push(name);
                }
                let mut spec = agent_spec(name);
                spec.keys = keys.into_iter().map(key).collect();
                spec.expires_at = lasts_s;
                let terms = spec.terms_mut();
                terms.owners = owners.into_iter().map(owner).collect();
                terms.grants = grants.into();
                terms.grant_sets = sets.into_iter().map(set).collect();
                terms.limits.rate = rate;
                spec
            },
        )
}

fn some_set() -> impl Strategy<Value = &'static str> {
    prop_oneof![9 => select(&SETS[..2]), 1 => Just(SETS[2])]
}

/// The steps that most histories need first: owners, sets, three nodes, two agents, a signing key.
pub fn setup_steps() -> Vec<Step> {
    let add_owner = |name| Command::AddOwner {
        name: owner(name),
        description: String::new(),
        is_tenant: false,
    };
    let put_set = |name| Command::PutGrantSet {
        name: set(name),
        grants: vec![grant("mail:send")],
        keep_tokens: false,
    };
    let register = |name, sets: &[&str]| {
        let mut spec = agent_spec(name);
        spec.terms_mut().grant_sets = sets.iter().map(|name| set(name)).collect();
        Command::RegisterAgent(spec)
    };
    let commands = [
        add_owner("alice"),
        add_owner("bob"),
        put_set("base"),
        Command::AdmitNode(node_spec(2)),
        Command::AdmitNode(node_spec(3)),
        register("a", &["base"]),
        register("b", &[]),
    ];
    let open = Action::Open {
        node: 1,
        process: 0,
        key: 1_000,
        stale: false,
        forged: false,
    };
    let deeds = commands.into_iter().map(Action::Send).chain([open]);
    deeds
        .map(|action| Step {
            pause_ms: 10,
            delay_ms: 0,
            by: None,
            via: None,
            action,
        })
        .collect()
}
