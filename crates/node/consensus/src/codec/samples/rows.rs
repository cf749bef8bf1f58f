//! Strategies for arbitrary records and rows.

use std::sync::Arc;

use chancery_authority::{
    AudienceRecord, CLUSTER_VERSION, ClockRecord, EpochRecord, GatewayTerms, GrantSetRecord,
    LoginRecord, MetaRecord, NodeRecord, OperatorRecord, OwnerRecord, PendingRecord,
    PreviousClockOffset, PublicKeyRecord, RequestKey, RequestRecord, Row, ServiceRecord, SignedIn,
    SigningKeyRecord, SigningKeyStatus, VersionRecord, WallClockRecord,
};
use chancery_credential::{KeyThumbprint, PublicSigningKeys};
use proptest::{collection::vec, option, prelude::*, strategy::Union};

use crate::codec::{
    agent::samples::agent_record,
    budget::samples::budget_record,
    finding::samples::finding,
    gateway::samples::{connection_record, gateway_spec},
    held_call::samples::held_call,
    identity_provider::samples::{claims, identity_provider_record, provider_token_record},
    instance::samples::{enrolment_record, instance_record},
    person::samples::{person, person_record},
    pool,
    price::samples::price_list,
    suspension::samples::{link_row, suspension_row},
    trust_domain::samples::trust_domain_record,
    workload_ca::samples::{issuing_ca, workload_root},
};

use super::{
    actor, algorithm, audience, cluster_id, command, epoch_number, grant, grant_set_name,
    issuer_key, meta, node_number, node_spec, operator_spec, owner_name, p256_key, principal_name,
    request_id, revision, service_spec, settings, signing_key_number, subject, text, token_id,
    verdict,
};

fn node_record() -> impl Strategy<Value = NodeRecord> {
    let promotion = (any::<bool>(), option::of(revision()));
    let flags = (
        any::<bool>(),
        any::<bool>(),
        option::of(signing_key_number()),
        revision(),
        option::of(revision()),
    );
    (
        node_number(),
        node_spec(),
        flags,
        promotion,
        option::of(pool::samples::pooled()),
    )
        .prop_map(|(number, spec, flags, (votes, lead_asked_at), pool)| {
            let (quarantined, retiring, newest_signing_key, admitted_at, removed_at) = flags;
            NodeRecord {
                number,
                spec,
                quarantined,
                retiring,
                votes,
                lead_asked_at,
                newest_signing_key,
                admitted_at,
                removed_at,
                pool,
            }
        })
}

fn signing_key_record() -> impl Strategy<Value = SigningKeyRecord> {
    let status = prop_oneof![
        Just(SigningKeyStatus::Open),
        revision().prop_map(SigningKeyStatus::Retired),
        revision().prop_map(SigningKeyStatus::Revoked),
    ];
    let numbers = (
        signing_key_number(),
        node_number(),
        epoch_number(),
        any::<u64>(),
    );
    let keys = (issuer_key(), option::of(p256_key()))
        .prop_map(|(ed25519, p256)| PublicSigningKeys { ed25519, p256 });
    let times = (revision(), any::<u64>(), option::of(any::<u64>()));
    let release = (revision(), any::<u64>())
        .prop_map(|(at, log_time_ms)| chancery_authority::KeyRelease { at, log_time_ms });
    let shared = (any::<u64>(), option::of(release), vec(node_number(), 0..4)).prop_map(
        |(registered_ms, released, standby_holders)| chancery_authority::SharedKey {
            registered_ms,
            released,
            standby_holders,
        },
    );
    (numbers, keys, times, status, option::of(shared)).prop_map(
        |(
            (number, node, epoch, process),
            keys,
            (opened_at, expiry_ms, lasts_until_ms),
            status,
            shared,
        )| SigningKeyRecord {
            number,
            node,
            epoch,
            process,
            keys,
            opened_at,
            expiry_ms,
            status,
            lasts_until_ms,
            shared,
        },
    )
}

fn wall_clock_record() -> impl Strategy<Value = WallClockRecord> {
    let previous = (any::<i64>(), any::<u64>())
        .prop_map(|(ahead_ms, until_ms)| PreviousClockOffset { ahead_ms, until_ms });
    (any::<i64>(), vec(previous, 0..4), revision()).prop_map(|(ahead_ms, previous, back_at)| {
        WallClockRecord {
            ahead_ms,
            previous: previous.into(),
            back_at,
        }
    })
}

fn once() -> Vec<BoxedStrategy<Row>> {
    vec![
        (revision(), any::<u64>(), any::<u64>())
            .prop_map(|(applied, log_time_ms, announced_time_s)| {
                Row::Clock(ClockRecord {
                    applied,
                    log_time_ms,
                    announced_time_s,
                })
            })
            .boxed(),
        (
            cluster_id(),
            any::<u32>(),
            any::<u64>(),
            revision(),
            (revision(), option::of(revision())),
        )
            .prop_map(
                |(cluster_id, next_signing_key, next_node, gc_horizon, revisions)| {
                    let (view_revision, gateway_removed_at) = revisions;
                    Row::Meta(MetaRecord {
                        cluster_id,
                        next_signing_key,
                        next_node,
                        gc_horizon,
                        view_revision,
                        gateway_removed_at,
                    })
                },
            )
            .boxed(),
        settings()
            .prop_map(|settings| Row::Settings(Arc::new(settings)))
            .boxed(),
        (epoch_number(), revision(), any::<u64>(), any::<bool>())
            .prop_map(|(number, opened_at, opened_at_ms, emergency)| {
                Row::Epoch(EpochRecord {
                    number,
                    opened_at,
                    opened_at_ms,
                    emergency,
                })
            })
            .boxed(),
    ]
}

fn principals() -> Vec<BoxedStrategy<Row>> {
    let signed_in = (principal_name(), claims()).prop_map(|(identity_provider, claims)| {
        Box::new(SignedIn {
            identity_provider,
            claims,
        })
    });
    vec![
        agent_record()
            .prop_map(|record| Row::Agent(Arc::new(record)))
            .boxed(),
        (owner_name(), text(), revision(), any::<bool>())
            .prop_map(|(name, description, added_at, is_tenant)| {
                let description = description.into();
                Row::Owner(Arc::new(OwnerRecord {
                    name,
                    description,
                    added_at,
                    is_tenant,
                }))
            })
            .boxed(),
        (
            grant_set_name(),
            vec(grant(), 0..4),
            revision(),
            any::<u64>(),
            vec(owner_name(), 0..3),
        )
            .prop_map(|(name, grants, changed_at, asked_ms, owners)| {
                let grants = grants.into();
                Row::GrantSet(Arc::new(GrantSetRecord {
                    name,
                    grants,
                    changed_at,
                    asked_ms,
                    shared_with: owners.into(),
                }))
            })
            .boxed(),
        (
            operator_spec(),
            revision(),
            any::<u64>(),
            option::of(signed_in),
        )
            .prop_map(|(spec, added_at, asked_ms, signed_in)| {
                Row::Operator(Arc::new(OperatorRecord {
                    spec,
                    added_at,
                    asked_ms,
                    signed_in,
                }))
            })
            .boxed(),
        (
            service_spec(),
            revision(),
            any::<u64>(),
            option::of(gateway_spec()),
        )
            .prop_map(|(spec, added_at, asked_ms, gateway)| {
                Row::Service(Arc::new(ServiceRecord {
                    spec,
                    added_at,
                    asked_ms,
                    gateway: gateway.map(|it| GatewayTerms {
                        addresses: it.addresses,
                    }),
                }))
            })
            .boxed(),
    ]
}

/// One strategy for each kind of row, in the order of the tables.
pub(crate) fn rows() -> Vec<BoxedStrategy<Row>> {
    let request = (
        actor(),
        request_id(),
        any::<[u8; 32]>(),
        revision(),
        verdict(),
    );
    let mut rows = once();
    rows.extend(principals());
    rows.extend([
        node_record()
            .prop_map(|record| Row::Node(Arc::new(record)))
            .boxed(),
        signing_key_record()
            .prop_map(|record| Row::SigningKey(Arc::new(record)))
            .boxed(),
        suspension_row().boxed(),
        (subject(), revision())
            .prop_map(|(whose, at)| Row::Watermark(whose, at))
            .boxed(),
        (token_id(), proptest::option::of(revision()))
            .prop_map(|(token, at)| Row::RevokedToken(token, at))
            .boxed(),
        request
            .prop_map(|(actor, id, digest, revision, outcome)| {
                let record = RequestRecord {
                    digest,
                    revision,
                    outcome,
                };
                Row::Request(RequestKey { id, actor }, Arc::new(record))
            })
            .boxed(),
        (0..=CLUSTER_VERSION, revision())
            .prop_map(|(number, raised_at)| Row::Version(VersionRecord { number, raised_at }))
            .boxed(),
        wall_clock_record()
            .prop_map(|record| Row::WallClock(Arc::new(record)))
            .boxed(),
        instance_record()
            .prop_map(|record| Row::Instance(Arc::new(record)))
            .boxed(),
        enrolment_record()
            .prop_map(|record| Row::Enrolment(Arc::new(record)))
            .boxed(),
        (
            audience(),
            (
                proptest::option::of(algorithm()),
                any::<bool>(),
                proptest::option::of((super::agent_id(), revision())),
                super::introspection(),
                super::token_rules(1),
            ),
            revision(),
            any::<u64>(),
        )
            .prop_map(|(audience, form, changed_at, asked_ms)| {
                let (algorithm, status_list, agent, introspection, token_rules) = form;
                Row::Audience(Arc::new(AudienceRecord {
                    audience,
                    algorithm,
                    status_list,
                    agent: agent
                        .map(|(id, named_at)| chancery_authority::AudienceAgent { id, named_at }),
                    introspection,
                    changed_at,
                    asked_ms,
                    token_rules,
                }))
            })
            .boxed(),
        identity_provider_record()
            .prop_map(|record| Row::IdentityProvider(Arc::new(record)))
            .boxed(),
        provider_token_record()
            .prop_map(|record| Row::ProviderToken(Arc::new(record)))
            .boxed(),
        issuing_ca()
            .prop_map(|record| Row::IssuingCa(Arc::new(record)))
            .boxed(),
        workload_root()
            .prop_map(|record| Row::WorkloadRoot(Arc::new(record)))
            .boxed(),
        proptest::collection::vec(any::<u8>(), 0..100)
            .prop_map(|spki| {
                Row::PublicKey(Arc::new(PublicKeyRecord {
                    key: KeyThumbprint::of_spki(&spki),
                    spki: spki.into(),
                }))
            })
            .boxed(),
        trust_domain_record()
            .prop_map(|record| Row::TrustDomain(Arc::new(record)))
            .boxed(),
        finding()
            .prop_map(|record| Row::Finding(Arc::new(record)))
            .boxed(),
        (revision(), command(), meta(), any::<u64>())
            .prop_map(|(number, command, meta, asked_ms)| {
                Row::Pending(Arc::new(PendingRecord {
                    number,
                    command,
                    meta,
                    asked_ms,
                }))
            })
            .boxed(),
        link_row().boxed(),
        identity_provider_record()
            .prop_map(|record| Row::PreviousIdentityProvider(Arc::new(record)))
            .boxed(),
        connection_record()
            .prop_map(|record| Row::Connection(Arc::new(record)))
            .boxed(),
        budget_record()
            .prop_map(|record| Row::Budget(Arc::new(record)))
            .boxed(),
        price_list().prop_map(Row::Prices).boxed(),
        (super::thumbprint(), person(), any::<(u64, bool)>())
            .prop_map(|(key, person, (expires_at, is_exposed))| {
                Row::Login(Arc::new(LoginRecord {
                    key,
                    person,
                    expires_at,
                    is_exposed,
                }))
            })
            .boxed(),
        budget_record()
            .prop_map(|record| Row::PersonBudget(Arc::new(record)))
            .boxed(),
        held_call()
            .prop_map(|record| Row::HeldCall(Arc::new(record)))
            .boxed(),
        person_record()
            .prop_map(|record| Row::Person(Arc::new(record)))
            .boxed(),
        pool::samples::record()
            .prop_map(|record| Row::Pool(Arc::new(record)))
            .boxed(),
    ]);
    rows
}

pub(in crate::codec) fn row() -> impl Strategy<Value = Row> {
    Union::new(rows())
}
