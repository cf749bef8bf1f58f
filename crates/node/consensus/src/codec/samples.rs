//! Strategies for arbitrary commands and rows, for the round-trip tests.

mod commands;
mod rows;

use bytes::Bytes;
use chancery_authority::{
    Actor, Answer, Bootstrap, Checks, Command, Evidence, IntrospectedCalls, Introspection, Limits,
    Meta, NodeSpec, OpenSigningKey, OperatorSpec, PreviousDurations, ProvedP256Key, Reason,
    Rejection, RequestId, Roles, ServiceSpec, Settings, SettingsChange, Stamp, Stamped, WhenBehind,
};
use chancery_credential::{
    Algorithm, ArgumentLimit, ArgumentValues, Audience, ClusterId, Conditions, Ed25519PublicKey,
    EpochNumber, Grant, GrantSetName, InstanceNumber, KeyThumbprint, NodeNumber, OwnerName,
    P256PublicKey, P256SigningKey, PeerPublicKey, PeerSigningKey, PrincipalName, Revision,
    SecretHash, SigningKey, SigningKeyNumber, SpiffeId, Subject, TokenId, ToolCalls,
};
use proptest::{collection::vec, option, prelude::*, sample, strategy::Union};

use super::{encode_proposal, encode_stamped, instance::samples::address};

pub(super) use commands::command_kind;
pub(crate) use commands::commands;
pub(super) use rows::row;
pub(crate) use rows::rows;

pub(super) fn revision() -> impl Strategy<Value = Revision> {
    any::<u64>().prop_map(Revision)
}

pub(super) fn node_number() -> impl Strategy<Value = NodeNumber> {
    any::<u64>().prop_map(NodeNumber)
}

fn signing_key_number() -> impl Strategy<Value = SigningKeyNumber> {
    any::<u32>().prop_map(SigningKeyNumber)
}

fn epoch_number() -> impl Strategy<Value = EpochNumber> {
    any::<u64>().prop_map(EpochNumber)
}

pub(super) fn agent_id() -> impl Strategy<Value = SpiffeId> {
    "[a-z0-9-]{1,12}".prop_map(|path| format!("spiffe://example.org/{path}").parse().unwrap())
}

pub(super) fn owner_name() -> impl Strategy<Value = OwnerName> {
    "[A-Za-z0-9._@-]{1,20}".prop_map(|name| name.parse().unwrap())
}

pub(super) fn grant_set_name() -> impl Strategy<Value = GrantSetName> {
    "[A-Za-z0-9._@-]{1,20}".prop_map(|name| name.parse().unwrap())
}

pub(super) fn principal_name() -> impl Strategy<Value = PrincipalName> {
    "[A-Za-z0-9._@-]{1,20}".prop_map(|name| name.parse().unwrap())
}

fn audience() -> impl Strategy<Value = Audience> {
    "https://[a-z]{1,9}\\.example".prop_map(|text| text.parse().unwrap())
}

pub(super) fn thumbprint() -> impl Strategy<Value = KeyThumbprint> {
    any::<[u8; 32]>().prop_map(KeyThumbprint::from_bytes)
}

fn token_id() -> impl Strategy<Value = TokenId> {
    any::<[u8; 16]>().prop_map(TokenId::from_bytes)
}

fn issuer_key() -> impl Strategy<Value = Ed25519PublicKey> {
    any::<[u8; 32]>().prop_map(|seed| SigningKey::from_seed(&seed).public())
}

fn p256_key() -> impl Strategy<Value = P256PublicKey> {
    (1..=200_u8).prop_map(|seed| *P256SigningKey::from_seed(&[seed; 32]).unwrap().public())
}

fn algorithm() -> impl Strategy<Value = Algorithm> {
    prop::sample::select(Algorithm::ALL.to_vec())
}

/// A few real keys: making one for each case would take longer than everything else.
pub(super) fn peer_key() -> impl Strategy<Value = PeerPublicKey> {
    let keys: Vec<PeerPublicKey> = (0..4)
        .map(|_| {
            let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
            PeerSigningKey::from_pkcs8_der(&pair.serialize_der())
                .unwrap()
                .public()
                .clone()
        })
        .collect();
    prop::sample::select(keys)
}

pub(super) fn text() -> impl Strategy<Value = String> {
    "\\PC{0,24}"
}

pub(super) fn subject() -> impl Strategy<Value = Subject> {
    prop_oneof![
        agent_id().prop_map(Subject::Agent),
        owner_name().prop_map(Subject::Owner),
        grant_set_name().prop_map(Subject::GrantSet),
        Just(Subject::Everything),
    ]
}

fn conditions() -> impl Strategy<Value = Conditions> {
    let values = prop_oneof![
        vec("[a-z]{1,9}", 1..4).prop_map(ArgumentValues::OneOf),
        any::<[u64; 2]>().prop_map(|[least, most]| ArgumentValues::Between(least, most)),
    ];
    let limit = (text(), values).prop_map(|(name, values)| ArgumentLimit { name, values });
    let calls =
        (vec(audience(), 0..3), vec(limit, 0..3)).prop_map(|(locations, arguments)| ToolCalls {
            tool: "payments.*".parse().unwrap(),
            actions: vec!["call".parse().unwrap()],
            locations,
            arguments,
        });
    let times = any::<[u64; 2]>();
    (times, any::<Option<u8>>(), vec(calls, 0..3)).prop_map(|([from, until], depth, tool_calls)| {
        Conditions {
            from,
            until,
            depth,
            tool_calls,
        }
    })
}

pub(super) fn grant() -> impl Strategy<Value = Grant> {
    let audiences = prop::sample::select(vec!["*", "https://a.example", "https://a.example/*"]);
    let scopes = prop::sample::select(vec!["*", "read", "repo:read", "repo:*", "a/b/*"]);
    let limits = (any::<u32>(), any::<bool>(), option::of(conditions()));
    (audiences, vec(scopes, 0..4), limits).prop_map(
        |(audience, scopes, (max_ttl_seconds, bearer, limited))| Grant {
            audience: audience.parse().unwrap(),
            scopes: scopes
                .into_iter()
                .map(|scope| scope.parse().unwrap())
                .collect(),
            max_ttl_seconds,
            bearer,
            limited: limited.map(Box::new),
        },
    )
}

pub(super) fn roles() -> impl Strategy<Value = Roles> {
    (0_u8..16).prop_map(Roles::from_bits)
}

pub(super) fn limits() -> impl Strategy<Value = Limits> {
    any::<(u32, bool, bool)>().prop_map(|(rate, people_only, any_tenant)| Limits {
        rate,
        people_only,
        any_tenant,
    })
}

/// Generates arbitrary token rules. Pass 0 as `least` for a command. Pass 1 for a stored row, which
/// never has an empty list or a lifetime of 0.
pub(super) fn token_rules(least: usize) -> impl Strategy<Value = chancery_authority::TokenRules> {
    use proptest::{option, sample::subsequence};
    let claims =
        ["policy={tenant}-rw scope=write", "groups[]=\"on call\""].map(|it| it.parse().unwrap());
    let onward =
        ["run https://ledger.example read write", "ask files read"].map(|it| it.parse().unwrap());
    let lists = (
        option::of(subsequence(claims.to_vec(), least..=2)),
        option::of(subsequence(onward.to_vec(), least..=2)),
    );
    let ttl_s = option::of(u32::from(least > 0)..3);
    (lists, ttl_s).prop_map(|((claims, onward), ttl_s)| chancery_authority::TokenRules {
        claims,
        onward,
        ttl_s,
    })
}

fn cluster_id() -> impl Strategy<Value = ClusterId> {
    (any::<u64>(), any::<u64>()).prop_map(|(generation, random)| ClusterId { generation, random })
}

macro_rules! numbers {
    ($($(#[$_doc:meta])+ $name:ident = $_default:literal,)+) => {
        /// Generates a change that sets every numeric setting.
        fn numbers() -> impl Strategy<Value = SettingsChange> {
            vec(any::<u64>(), 16).prop_map(|numbers| {
                let mut numbers = numbers.into_iter().cycle();
                SettingsChange {
                    $($name: numbers.next(),)+
                    ..SettingsChange::default()
                }
            })
        }

        /// Generates a change that sets a random subset of the numeric settings.
        fn some_numbers() -> impl Strategy<Value = SettingsChange> {
            vec(option::of(any::<u64>()), 16).prop_map(|numbers| {
                let mut numbers = numbers.into_iter().cycle();
                SettingsChange {
                    $($name: numbers.next().flatten(),)+
                    ..SettingsChange::default()
                }
            })
        }
    };
}

chancery_authority::number_settings!(numbers);

fn settings() -> impl Strategy<Value = Settings> {
    let when_behind = sample::select(WhenBehind::ALL.to_vec());
    let rest = (any::<u64>(), previous(), text(), when_behind, any::<bool>());
    let approval = (any::<bool>(), vec(grant(), 0..3), any::<u64>());
    (numbers(), rest, approval).prop_map(
        |(
            numbers,
            (rho_percent, previous, issuer_url, when_behind, throttle_on_alert),
            (two_person_approval, grants, hold_idle_days),
        )| {
            let settings = Settings::new("example.org".parse().unwrap(), issuer_url);
            Settings {
                rho_percent,
                previous,
                records_when_behind: when_behind,
                throttle_on_alert,
                two_person_approval,
                hold_idle_days,
                person_grace_s: hold_idle_days.max(1),
                person_login_s: hold_idle_days / 2,
                unisolated_self_approval: !throttle_on_alert,
                server_names: vec![settings.issuer_url.clone(); grants.len()],
                sensitive: grants.into_iter().map(|grant| grant.audience).collect(),
                ..numbers.applied_to(&settings)
            }
        },
    )
}

fn previous() -> impl Strategy<Value = PreviousDurations> {
    (revision(), any::<[u64; 3]>()).prop_map(|(since, numbers)| {
        let [freshness_ms, v_max_ms, jwks_max_age_s] = numbers;
        PreviousDurations {
            since,
            freshness_ms,
            v_max_ms,
            jwks_max_age_s,
        }
    })
}

fn settings_change() -> impl Strategy<Value = SettingsChange> {
    let when_behind = option::of(sample::select(WhenBehind::ALL.to_vec()));
    let flags = any::<(Option<bool>, Option<bool>, Option<u64>)>();
    let sensitive = option::of(vec(grant(), 0..3));
    let rest = (option::of(text()), when_behind, flags, sensitive);
    (some_numbers(), rest).prop_map(
        |(
            numbers,
            (
                issuer_url,
                records_when_behind,
                (throttle_on_alert, two_person_approval, hold_idle_days),
                grants,
            ),
        )| {
            SettingsChange {
                server_names: issuer_url.clone().map(|name| vec![name]),
                issuer_url,
                records_when_behind,
                throttle_on_alert,
                two_person_approval,
                hold_idle_days,
                person_grace_s: hold_idle_days.map(|it| !it),
                person_login_s: hold_idle_days.map(|it| it / 2),
                unisolated_self_approval: throttle_on_alert.map(|it| !it),
                sensitive: grants
                    .map(|grants| grants.into_iter().map(|grant| grant.audience).collect()),
                ..numbers
            }
        },
    )
}

fn operator_spec() -> impl Strategy<Value = OperatorSpec> {
    (
        principal_name(),
        roles(),
        vec(thumbprint(), 0..4),
        any::<u64>(),
        vec(owner_name(), 0..3),
    )
        .prop_map(|(name, roles, keys, expires_at, owners)| OperatorSpec {
            name,
            roles,
            keys,
            expires_at,
            owners,
        })
}

fn introspection() -> impl Strategy<Value = Introspection> {
    use IntrospectedCalls::{Record, SelfReported, Throttle};
    let checks = any::<[bool; 2]>().prop_map(|[binding, tool_limits]| Checks {
        binding,
        tool_limits,
    });
    let calls = sample::select(vec![Throttle, Record, SelfReported]);
    (option::of(checks), option::of(calls))
        .prop_map(|(checks, calls)| Introspection { checks, calls })
}

fn service_spec() -> impl Strategy<Value = ServiceSpec> {
    (
        principal_name(),
        vec(audience(), 0..4),
        vec(thumbprint(), 0..4),
        introspection(),
    )
        .prop_map(|(name, audiences, keys, introspection)| ServiceSpec {
            name,
            audiences,
            keys,
            introspection,
        })
}

fn node_spec() -> impl Strategy<Value = NodeSpec> {
    (text(), text(), text(), peer_key(), any::<bool>()).prop_map(
        |(name, api_address, peer_address, peer_key, check_only)| NodeSpec {
            name,
            api_address,
            peer_address,
            peer_key,
            check_only,
        },
    )
}

fn bootstrap() -> impl Strategy<Value = Bootstrap> {
    (
        cluster_id(),
        settings(),
        node_spec(),
        vec(operator_spec(), 0..3),
        proptest::option::of(0..=chancery_authority::CLUSTER_VERSION),
    )
        .prop_map(
            |(cluster_id, settings, node, operators, version)| Bootstrap {
                version,
                cluster_id,
                settings,
                node,
                operators,
            },
        )
}

fn open_signing_key() -> impl Strategy<Value = OpenSigningKey> {
    let proofs = (
        vec(issuer_key(), 0..3),
        vec(any::<u8>(), 0..80),
        vec(vec(any::<u8>(), 0..70), 0..3),
        option::of((p256_key(), vec(any::<u8>(), 0..70))),
    );
    (
        node_number(),
        epoch_number(),
        any::<u64>(),
        option::of(signing_key_number()),
        proofs,
        any::<(bool, bool)>(),
    )
        .prop_map(
            |(node, epoch, process, previous, proofs, (persistent, shared))| {
                let (keys, peer_signature, key_signatures, p256) = proofs;
                OpenSigningKey {
                    node,
                    epoch,
                    process,
                    previous,
                    keys,
                    peer_signature,
                    key_signatures,
                    p256: p256.map(|(key, signature)| ProvedP256Key { key, signature }),
                    persistent,
                    shared,
                }
            },
        )
}

pub(crate) fn command() -> impl Strategy<Value = Command> {
    Union::new(commands())
}

pub(super) fn actor() -> impl Strategy<Value = Actor> {
    prop_oneof![
        principal_name().prop_map(Actor::Operator),
        principal_name().prop_map(Actor::Service),
        agent_id().prop_map(Actor::Agent),
        node_number().prop_map(Actor::Node),
        Just(Actor::Bootstrap),
        principal_name().prop_map(Actor::IdentityProvider),
        agent_id().prop_map(Actor::Person),
    ]
}

fn request_id() -> impl Strategy<Value = RequestId> {
    (any::<u64>(), any::<[u8; 16]>()).prop_map(|(time_ms, random)| RequestId { time_ms, random })
}

fn evidence() -> impl Strategy<Value = Evidence> {
    prop_oneof![
        Just(Evidence::Nothing),
        thumbprint().prop_map(Evidence::RegisteredKey),
        any::<[u8; 32]>()
            .prop_map(|secret| Evidence::EnrolmentSecret(SecretHash::from_bytes(secret))),
        any::<[u8; 32]>().prop_map(|token| Evidence::ProviderToken(SecretHash::from_bytes(token))),
    ]
}

pub(crate) fn meta() -> impl Strategy<Value = Meta> {
    let who = (actor(), evidence(), node_number(), revision());
    (who, text(), request_id(), any::<[u8; 32]>()).prop_map(
        |((actor, evidence, via, authorised_at), reason, request, digest)| Meta {
            actor,
            evidence,
            via,
            authorised_at,
            reason,
            request,
            digest,
            is_from_files: false,
        },
    )
}

/// The command as it is encoded in the log.
pub(crate) fn encoded(stamped: &Stamped) -> Bytes {
    let proposal = encode_proposal(&stamped.command, &stamped.meta);
    encode_stamped(&proposal, &stamped.stamp)
}

pub(crate) fn stamped() -> impl Strategy<Value = Stamped> {
    let stamp = (any::<u64>(), any::<Option<u64>>(), any::<[u8; 32]>());
    (command(), meta(), stamp).prop_map(|(command, meta, (time_ms, wall_clock_ms, entropy))| {
        let stamp = Stamp {
            time_ms,
            wall_clock_ms,
            entropy,
        };
        Stamped {
            command,
            meta,
            stamp,
        }
    })
}

pub(crate) fn verdict() -> impl Strategy<Value = Result<Answer, Rejection>> {
    let reason = prop::sample::select(Reason::ALL);
    prop_oneof![
        Just(Ok(Answer::Nothing)),
        agent_id().prop_map(|id| Ok(Answer::Agent(id))),
        node_number().prop_map(|number| Ok(Answer::Node(number))),
        signing_key_number().prop_map(|number| Ok(Answer::SigningKey(number))),
        epoch_number().prop_map(|number| Ok(Answer::Epoch(number))),
        vec(signing_key_number(), 0..4).prop_map(|numbers| Ok(Answer::SigningKeys(numbers))),
        any::<bool>().prop_map(|killed| Ok(Answer::TokensRevoked(killed))),
        any::<bool>().prop_map(|may| Ok(Answer::MayMintAnew(may))),
        any::<u32>().prop_map(|count| Ok(Answer::Expired(count))),
        any::<u64>().prop_map(|number| Ok(Answer::Instance(InstanceNumber(number)))),
        address().prop_map(|from| Ok(Answer::KeyCopied(from))),
        revision().prop_map(|number| Ok(Answer::Pending(number))),
        (reason, text()).prop_map(|(reason, about)| Err(Rejection::new(reason, about))),
    ]
}
