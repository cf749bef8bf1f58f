//! `apply` is total: whatever is in the log, it neither panics nor leaves an inconsistent state.

use std::net::Ipv4Addr;

use crate::support::histories::{AGENTS, KEYS, OWNERS, SETS, config, subject};
use crate::support::{
    START_MS, World, agent_id, budget,
    gateway::{self, gateway_spec},
    grant, key, operator_spec, owner, peer_key, principal, set, settings, signing_key,
    trust_domain::{bundle, renewal, trust_domain},
};
use chancery_authority::{
    Actor, AgentSpec, AgentTerms, Bootstrap, CLUSTER_VERSION, Command, EnrolmentSpec, Evidence,
    GatewaySpec, IdentityProviderSpec, Limits, Meta, NodeSpec, OpenSigningKey, OperatorSpec,
    Promotion, ProviderClaim, ProviderEnrolment, ProviderKeySource, ProviderRule, RequestId, Roles,
    ServiceSpec, Settings, SettingsChange, Stamp, Stamped, TrustDomainSpec,
};
use chancery_credential::{
    Algorithm, ClusterId, EpochNumber, Grant, InstanceNumber, KeyThumbprint, NodeNumber, Revision,
    SecretHash, SigningKeyNumber, TokenId,
};
use proptest::prelude::*;
use proptest::sample::select;

fn number() -> impl Strategy<Value = u64> {
    prop_oneof![
        6 => 0..5_u64,
        1 => Just(u64::MAX),
        1 => Just(u64::from(u32::MAX)),
        1 => any::<u64>(),
        1 => (0..7_200_000_u64).prop_map(|ms| START_MS + ms),
    ]
}

fn text() -> impl Strategy<Value = String> {
    prop_oneof![
        4 => Just("node-1.example.org:7443".to_owned()),
        1 => ".{0,20}",
        1 => (0..700_usize).prop_map(|length| "x".repeat(length)),
    ]
}

fn keys() -> impl Strategy<Value = Vec<KeyThumbprint>> {
    let any_key = any::<[u8; 32]>().prop_map(KeyThumbprint::from_bytes);
    let peer = (1..3_u64).prop_map(|number| peer_key(number).public().thumbprint());
    let one = prop_oneof![4 => select(&KEYS[..]).prop_map(key), 1 => any_key, 1 => peer];
    prop::collection::vec(one, 0..10)
}

fn grants() -> impl Strategy<Value = Vec<Grant>> {
    let one = (0..70_usize, any::<u32>(), any::<bool>()).prop_map(|(scopes, ttl, bearer)| Grant {
        scopes: vec!["s".repeat(100).parse().unwrap(); scopes],
        max_ttl_seconds: ttl,
        bearer,
        limited: None,
        ..grant("files:read")
    });
    prop_oneof![
        4 => Just(vec![grant("files:read")]),
        1 => prop::collection::vec(one, 0..3),
        1 => (0..70_usize).prop_map(|count| vec![grant("files:read"); count]),
    ]
}

fn agent_spec() -> impl Strategy<Value = AgentSpec> {
    let id = prop_oneof![
        6 => select(&AGENTS[..]).prop_map(agent_id),
        1 => Just("spiffe://elsewhere/a".parse().unwrap()),
    ];
    (
        id,
        prop::collection::vec(select(&OWNERS[..]).prop_map(owner), 0..10),
        keys(),
        grants(),
        prop::collection::vec(select(&SETS[..]).prop_map(set), 0..10),
        any::<u32>(),
        number(),
        text(),
    )
        .prop_map(
            |(id, owners, keys, grants, grant_sets, rate, expires_at, description)| {
                let mut spec = AgentSpec::new(id, owner("alice"), key("a"));
                spec.keys = keys.into();
                spec.expires_at = expires_at;
                spec.description = description.into();
                *spec.terms_mut() = AgentTerms {
                    owners: owners.into(),
                    grants: grants.into(),
                    grant_sets: grant_sets.into(),
                    limits: Limits {
                        rate,
                        people_only: false,
                        any_tenant: false,
                    },
                };
                spec
            },
        )
}

fn operator() -> impl Strategy<Value = OperatorSpec> {
    (
        select(vec!["root", "olga", "rob"]),
        any::<u8>(),
        keys(),
        number(),
    )
        .prop_map(|(name, bits, keys, expires_at)| OperatorSpec {
            name: principal(name),
            roles: Roles::from_bits(bits),
            keys,
            expires_at,
            owners: Vec::new(),
        })
}

fn node() -> impl Strategy<Value = NodeSpec> {
    (text(), text(), text(), 0..4_u64, any::<bool>()).prop_map(
        |(name, api_address, peer_address, peer, check_only)| NodeSpec {
            name,
            api_address,
            peer_address,
            peer_key: peer_key(peer).public().clone(),
            check_only,
        },
    )
}

fn wild_settings() -> impl Strategy<Value = Settings> {
    (prop::array::uniform5(number()), text()).prop_map(|(numbers, url)| {
        let [freshness_ms, ttl_cap_s, jwks_max_age_s, epoch_s, v_max_ms] = numbers;
        Settings {
            issuer_url: url,
            freshness_ms,
            ttl_cap_s,
            jwks_max_age_s,
            epoch_s,
            v_max_ms,
            ..settings()
        }
    })
}

fn wild_change() -> impl Strategy<Value = SettingsChange> {
    (
        prop::array::uniform5(prop::option::of(number())),
        prop::option::of(text()),
    )
        .prop_map(|(numbers, issuer_url)| {
            let [freshness_ms, ttl_cap_s, jwks_max_age_s, epoch_s, v_max_ms] = numbers;
            SettingsChange {
                issuer_url,
                freshness_ms,
                ttl_cap_s,
                jwks_max_age_s,
                epoch_s,
                v_max_ms,
                ..SettingsChange::default()
            }
        })
}

fn bootstrap() -> impl Strategy<Value = Bootstrap> {
    let sound = prop_oneof![Just(settings()), wild_settings()];
    (
        number(),
        number(),
        sound,
        node(),
        prop::collection::vec(operator(), 0..20),
        prop::option::of(0..=CLUSTER_VERSION + 1),
    )
        .prop_map(
            |(generation, random, settings, node, mut operators, version)| {
                operators.push(operator_spec("root", &[chancery_authority::Role::Admin]));
                Bootstrap {
                    cluster_id: ClusterId { generation, random },
                    settings,
                    node,
                    operators,
                    version,
                }
            },
        )
}

fn open_signing_key() -> impl Strategy<Value = OpenSigningKey> {
    let bytes = || prop::collection::vec(any::<u8>(), 0..80);
    (
        prop::array::uniform3(number()),
        prop::option::of(0..5_u32),
        0..3_usize,
        bytes(),
        prop::collection::vec(bytes(), 0..3),
        any::<bool>(),
    )
        .prop_map(
            |(numbers, previous, count, peer_signature, key_signatures, proved)| {
                let [node, epoch, process] = numbers;
                let previous = previous.map(SigningKeyNumber);
                let signing = signing_key(process % 50);
                let node = NodeNumber(if proved { 1 } else { node });
                if proved {
                    return World::proved(node, EpochNumber(epoch), process, previous, &signing);
                }
                OpenSigningKey {
                    node,
                    epoch: EpochNumber(epoch),
                    process,
                    previous,
                    keys: vec![signing.public(); count],
                    peer_signature,
                    key_signatures,
                    p256: None,
                    persistent: false,
                    shared: false,
                }
            },
        )
}

fn command() -> impl Strategy<Value = Command> {
    let registry = prop_oneof![
        bootstrap().prop_map(Command::Bootstrap),
        agent_spec().prop_map(Command::RegisterAgent),
        prop::collection::vec(agent_spec(), 0..4).prop_map(Command::RegisterAgents),
        (agent_spec(), any::<bool>()).prop_map(|(spec, keep_tokens)| Command::UpdateAgent {
            spec,
            keep_tokens,
            changed_at: None,
        }),
        select(&AGENTS[..]).prop_map(|name| Command::RemoveAgent(agent_id(name))),
        (select(&OWNERS[..]), text()).prop_map(|(name, description)| Command::AddOwner {
            name: owner(name),
            description,
            is_tenant: false,
        }),
        (select(&SETS[..]), grants(), any::<bool>()).prop_map(|(name, grants, keep_tokens)| {
            Command::PutGrantSet {
                name: set(name),
                grants,
                keep_tokens,
            }
        }),
        operator().prop_map(Command::AddOperator),
        (keys(), 0..70_usize).prop_map(|(keys, audiences)| {
            Command::AddService(ServiceSpec {
                name: principal("s"),
                audiences: vec!["files".parse().unwrap(); audiences],
                keys,
                introspection: Default::default(),
            })
        }),
        select(vec!["root", "olga", "rob"])
            .prop_map(|name| Command::RemoveOperator(principal(name))),
        Just(Command::RemoveService(principal("s"))),
        select(&SETS[..]).prop_map(|name| Command::RemoveGrantSet(set(name))),
        node().prop_map(Command::AdmitNode),
        wild_change().prop_map(Command::SetSettings),
    ];
    let number32 = || number().prop_map(|number| SigningKeyNumber(number as u32));
    let revocation = prop_oneof![
        Just(Command::Tick),
        subject().prop_map(Command::Suspend),
        subject().prop_map(Command::Resume),
        subject().prop_map(Command::RevokeTokens),
        (any::<[u8; 16]>(), 0..4_u8, any::<bool>()).prop_map(|(mut bytes, issuer, bare)| {
            bytes[..4].copy_from_slice(&[0, 0, 0, issuer]);
            Command::RevokeToken {
                token: TokenId::from_bytes(bytes),
                agent: (!bare).then(|| agent_id("a")),
            }
        }),
        any::<bool>().prop_map(|emergency| Command::OpenEpoch { emergency }),
        open_signing_key().prop_map(Command::OpenSigningKey),
        number32().prop_map(Command::RetireSigningKey),
        number32().prop_map(Command::ReleaseSigningKey),
        number32().prop_map(Command::ExpireSigningKey),
        number32().prop_map(Command::RevokeSigningKey),
        number().prop_map(|number| Command::RevokeEpoch(EpochNumber(number))),
        number().prop_map(|number| Command::RevokeNode(NodeNumber(number))),
        number().prop_map(|number| Command::RetireNode(NodeNumber(number))),
        number().prop_map(|number| Command::RemoveNode {
            node: NodeNumber(number),
            key: key("root"),
        }),
        (number(), 0..3_usize).prop_map(|(number, promotion)| Command::PromoteNode {
            node: NodeNumber(number),
            promotion: [Promotion::Learner, Promotion::Voter, Promotion::Leader][promotion],
        }),
        (number(), 0..4_u64).prop_map(|(number, peer)| Command::ReadmitNode {
            node: NodeNumber(number),
            peer_key: peer_key(peer).public().clone(),
        }),
        number().prop_map(|number| Command::RaiseGcHorizon(Revision(number))),
        number().prop_map(|number| Command::ForgetPrevious(Revision(number))),
        Just(Command::ExpireRegistrations),
        (number(), any::<[u8; 32]>()).prop_map(|(at, digest)| Command::CompareState {
            at: Revision(at),
            digest,
        }),
        (0..=CLUSTER_VERSION).prop_map(Command::RaiseVersion),
    ];
    prop_oneof![2 => registry, 2 => revocation, 1 => of_instances(), 1 => of_gateways()]
}

fn of_gateways() -> impl Strategy<Value = Command> {
    let name = || select(vec!["s", "g"]);
    prop_oneof![
        (name(), keys(), prop::collection::vec(text(), 0..3)).prop_map(
            |(name, keys, addresses)| {
                Command::PutGateway(GatewaySpec {
                    keys,
                    addresses,
                    ..gateway_spec(name)
                })
            }
        ),
        name().prop_map(|name| Command::RemoveGateway(principal(name))),
        (name(), prop::option::of(text()), prop::option::of(number())).prop_map(
            |(name, host, replaces)| {
                let mut connection = gateway::connection(name);
                if let Some(host) = host {
                    connection.spec.upstreams[0].host = host;
                }
                gateway::put(connection, replaces.map(Revision))
            }
        ),
        name().prop_map(gateway::remove),
        name().prop_map(|name| gateway::routes(name, "a")),
        (name(), number()).prop_map(|(name, limit)| budget::put("a", name, limit)),
        name().prop_map(|name| budget::remove("a", name)),
        (name(), number()).prop_map(|(name, price)| budget::prices(name, 0, &[("m", price)])),
    ]
}

fn secret(byte: u8) -> SecretHash {
    SecretHash::from_bytes([byte; 32])
}

fn of_instances() -> impl Strategy<Value = Command> {
    let milliseconds = || prop_oneof![Just(600_000_u64), number()];
    prop_oneof![
        (0..3_u8, select(&AGENTS[..]), milliseconds(), milliseconds()).prop_map(
            |(byte, name, valid_ms, lifetime_ms)| {
                Command::AddEnrolment(EnrolmentSpec {
                    secret: secret(byte),
                    agent: agent_id(name),
                    valid_ms,
                    lifetime_ms,
                    run: None,
                })
            }
        ),
        (keys(), text()).prop_map(|(keys, description)| Command::Enrol {
            key: keys.first().copied().unwrap_or_else(|| key("a")),
            description: description.into(),
        }),
        prop::collection::vec((0..60_u64).prop_map(InstanceNumber), 0..4)
            .prop_map(Command::RenewInstances),
        (0..60_u64).prop_map(|number| Command::EndInstance(InstanceNumber(number))),
        Just(Command::ExpireInstances),
        "[a-c]".prop_map(|name| Command::KeepPublicKey(name.as_bytes().into())),
        (0..60_u64, 0..3_u64, 0..3_u64).prop_map(|(instance, previous, number)| {
            Command::BeginRun {
                instance: InstanceNumber(instance),
                previous,
                number,
                from: Ipv4Addr::LOCALHOST.into(),
                exclusive: (number == 2).then(|| SecretHash::of_secret("a run")),
            }
        }),
        (provider_rule(), milliseconds()).prop_map(|(rule, lifetime_ms)| {
            Command::PutIdentityProvider(IdentityProviderSpec {
                name: principal("ci"),
                issuer: "https://ci.example".to_owned(),
                audience: "https://chancery.example".to_owned(),
                keys: ProviderKeySource::Given("{}".to_owned()),
                review_url: String::new(),
                rules: vec![ProviderRule {
                    lifetime_ms,
                    ..rule
                }],
                tenant: String::new(),
                account_claim: String::new(),
            })
        }),
        Just(Command::RemoveIdentityProvider(principal("ci"))),
        (claim(), keys(), milliseconds()).prop_map(|(claim, keys, valid_ms)| {
            Command::EnrolByIdentityProvider(ProviderEnrolment {
                identity_provider_changed_at: Revision(7),
                claims: vec![claim],
                valid_ms,
                key: keys.first().copied().unwrap_or_else(|| key("a")),
                description: "".into(),
            })
        }),
        any::<[Option<bool>; 2]>().prop_map(|[es256, status_list]| Command::PutAudience {
            audience: "files".parse().unwrap(),
            algorithm: es256.map(|es256| match es256 {
                true => Algorithm::Es256,
                false => Algorithm::EdDsa,
            }),
            status_list,
            agent: None,
            introspection: Default::default(),
            token_rules: Default::default(),
        }),
        Just(Command::RemoveAudience("files".parse().unwrap())),
        (0..3_u8, any::<bool>()).prop_map(|(given, is_own)| {
            let name = if is_own {
                "example.org"
            } else {
                "other.example"
            };
            let bundle = (given > 0).then(|| bundle(given));
            Command::PutTrustDomain(TrustDomainSpec {
                bundle,
                ..trust_domain(name)
            })
        }),
        Just(Command::RemoveTrustDomain("other.example".parse().unwrap())),
        (0..60_u64, 0..3_u8).prop_map(|(changed_at, fetched)| {
            let outcome = match fetched {
                0 => Err("nobody answers".to_owned()),
                number => Ok(bundle(number)),
            };
            renewal("other.example", Revision(changed_at), outcome)
        }),
    ]
}

fn claim() -> impl Strategy<Value = ProviderClaim> {
    select(vec!["a", "b", "a/b", ""]).prop_map(|value| ProviderClaim {
        name: "id".to_owned(),
        value: value.to_owned(),
    })
}

fn provider_rule() -> impl Strategy<Value = ProviderRule> {
    let agents = select(vec!["a", "{id}", "new-{id}", "{", "x/{other}"]);
    (claim(), agents, any::<bool>()).prop_map(|(claim, agent, like)| ProviderRule {
        claims: vec![claim],
        agent: format!("spiffe://example.org/{agent}"),
        like: like.then(|| agent_id("a")),
        lifetime_ms: 600_000,
        people: None,
        operators: None,
    })
}

fn stamped() -> impl Strategy<Value = Stamped> {
    let actor = select(vec![
        "root",
        "root",
        "rita",
        "rita",
        "rob",
        "ada",
        "agent:a",
        "service:s",
        "node:1",
        "node:1",
        "node:7",
        "birth",
    ]);
    let times = prop::array::uniform2(prop_oneof![
        20 => (0..7_200_000_u64).prop_map(|ms| START_MS + ms),
        1 => number(),
    ]);
    let random = (0..3_u8).prop_map(|byte| [byte; 16]);
    (
        command(),
        actor,
        times,
        random,
        any::<u8>(),
        text(),
        number(),
        any::<[bool; 2]>(),
    )
        .prop_map(
            |(command, actor, [asked_ms, stamp_ms], random, digest, reason, at, drawn)| {
                let [sound, wall_clock] = drawn;
                let (actor, key) = match actor {
                    _ if matches!(command, Command::EnrolByIdentityProvider(_)) => {
                        (Actor::IdentityProvider(principal("ci")), None)
                    }
                    "birth" => (Actor::Bootstrap, None),
                    name => World::actor(name),
                };
                let asked_ms = if sound { stamp_ms } else { asked_ms };
                let evidence = match (&command, sound) {
                    (Command::Enrol { .. }, true) => Evidence::EnrolmentSecret(secret(digest % 3)),
                    (Command::EnrolByIdentityProvider(_), true) => {
                        Evidence::ProviderToken(secret(digest % 3))
                    }
                    _ => key.into(),
                };
                Stamped {
                    command,
                    meta: Meta {
                        actor,
                        evidence,
                        via: NodeNumber(1),
                        authorised_at: Revision(if sound { 0 } else { at }),
                        reason: if sound { String::new() } else { reason },
                        request: RequestId {
                            time_ms: asked_ms,
                            random,
                        },
                        digest: [digest; 32],
                        is_from_files: false,
                    },
                    stamp: Stamp {
                        time_ms: stamp_ms,
                        wall_clock_ms: wall_clock.then_some(asked_ms),
                        entropy: [0; 32],
                    },
                }
            },
        )
}

proptest! {
    #![proptest_config(config(128))]

    #[test]
    fn arbitrary_log_entries_never_panic_or_break_invariants(
        bootstrapped in prop::bool::weighted(0.9),
        log in prop::collection::vec((stamped(), prop_oneof![9 => 1..3_u64, 1 => number()]), 0..40),
    ) {
        let mut world = if bootstrapped { World::with_owners_and_set() } else { World::before_bootstrap() };
        for (stamped, step) in log {
            let revision = Revision(world.state.revision().0.wrapping_add(step));
            let outcome = world.state.apply(revision, &stamped);
            if let Err(rejection) = outcome {
                let text = rejection.to_string();
                prop_assert!(text.len() < 4_096, "{}", text);
            }
            let valid = world.state.validate();
            prop_assert!(valid.is_ok(), "{valid:?} after {stamped:?}");
        }
    }
}
