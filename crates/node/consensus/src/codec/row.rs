//! Rows of the state, as they are stored and sent in snapshots.

use std::sync::Arc;

use bytes::Bytes;
use chancery_authority::{ClockRecord, PublicKeyRecord, Row, RowKey};
use chancery_credential::{KeyThumbprint, Revision};
use chancery_wire::log as pb;
use prost::Message;

use super::{
    Undecodable, VERSION, agent, audience, budget, check_version, finding, gateway,
    grant::{read_subject, subject},
    held_call, identity_provider, instance, pending, person, pool, price, principal,
    raft::required,
    record,
    scalar::{bytes, read_token_id},
    settings::{read_settings, settings},
    suspension, trust_domain, workload_ca,
};

/// The key of a row within its table. Numbers are big-endian and requests begin
/// with their time, so that the order of the keys is that of the rows.
pub(crate) fn encode_key(key: &RowKey) -> Bytes {
    match key {
        RowKey::Clock
        | RowKey::Meta
        | RowKey::Settings
        | RowKey::Epoch
        | RowKey::Version
        | RowKey::WallClock
        | RowKey::WorkloadRoot => Bytes::from_static(b"0"),
        RowKey::Agent(id) => bytes(id.as_str().as_bytes()),
        RowKey::Owner(name) => bytes(name.as_str().as_bytes()),
        RowKey::GrantSet(name) => bytes(name.as_str().as_bytes()),
        RowKey::Operator(name) | RowKey::Service(name) | RowKey::Pool(name) => {
            bytes(name.as_str().as_bytes())
        }
        RowKey::Node(number) | RowKey::IssuingCa(number) => bytes(&number.0.to_be_bytes()),
        RowKey::SigningKey(number) => bytes(&number.0.to_be_bytes()),
        RowKey::Instance(number) => bytes(&number.0.to_be_bytes()),
        RowKey::Enrolment(secret) | RowKey::ProviderToken(secret) | RowKey::Person(secret) => {
            bytes(secret.as_bytes())
        }
        RowKey::PersonBudget(key) => [&key.0.0.to_be_bytes(), key.1.to_string().as_bytes()]
            .concat()
            .into(),
        RowKey::PublicKey(key) | RowKey::Login(key) => bytes(key.as_bytes()),
        RowKey::Audience(audience) => bytes(audience.as_str().as_bytes()),
        RowKey::IdentityProvider(name) => bytes(name.as_str().as_bytes()),
        RowKey::TrustDomain(name) => bytes(name.as_str().as_bytes()),
        RowKey::Connection(name) | RowKey::Prices(name) => bytes(name.as_str().as_bytes()),
        RowKey::Finding(number)
        | RowKey::Pending(number)
        | RowKey::PreviousIdentityProvider(number)
        | RowKey::HeldCall(number)
        | RowKey::Budget(number) => bytes(&number.0.to_be_bytes()),
        RowKey::Link(link) => format!("{} {}", link.subject, link.to).into(),
        RowKey::Suspension(subject) | RowKey::Watermark(subject) => subject.to_string().into(),
        RowKey::RevokedToken(token) => bytes(token.as_bytes()),
        RowKey::Request(request) => {
            let mut key = request.id.time_ms.to_be_bytes().to_vec();
            key.extend_from_slice(&request.id.random);
            key.extend_from_slice(request.actor.to_string().as_bytes());
            key.into()
        }
    }
}

pub(crate) fn encode_row(row: &Row) -> Bytes {
    use pb::row::Kind;
    let kind = match row {
        Row::Clock(ClockRecord {
            applied,
            log_time_ms,
            announced_time_s,
        }) => Kind::Clock(pb::Clock {
            applied: applied.0,
            log_time_ms: *log_time_ms,
            announced_time_s: *announced_time_s,
        }),
        Row::Meta(it) => Kind::Meta(record::meta(it)),
        Row::Settings(it) => Kind::Settings(settings(it)),
        Row::Epoch(it) => Kind::Epoch(record::epoch(it)),
        Row::Agent(it) => Kind::Agent(agent::agent(it)),
        Row::Owner(it) => Kind::Owner(record::owner(it)),
        Row::GrantSet(it) => Kind::GrantSet(record::grant_set(it)),
        Row::Operator(it) => Kind::Operator(principal::operator(it)),
        Row::Service(it) => Kind::Service(principal::service(it)),
        Row::Node(it) => Kind::Node(record::node(it)),
        Row::SigningKey(it) => Kind::Issuer(record::signing_key(it)),
        Row::Suspension(whose, it) => Kind::Suspension(suspension::suspension(whose, it)),
        Row::Watermark(whose, revision) => Kind::Watermark(pb::SubjectRevision {
            subject: Some(subject(whose)),
            revision: revision.0,
        }),
        Row::RevokedToken(token, None) => Kind::RevokedToken(bytes(token.as_bytes())),
        Row::RevokedToken(token, Some(at)) => Kind::DatedRevokedToken(pb::RevokedToken {
            token: bytes(token.as_bytes()),
            revoked_at: at.0,
        }),
        Row::Request(key, it) => Kind::Request(record::request(key, it)),
        Row::Version(it) => Kind::ClusterVersion(record::version(it)),
        Row::WallClock(it) => Kind::Calendar(record::wall_clock(it)),
        Row::Instance(it) => Kind::Instance(instance::instance(it)),
        Row::Enrolment(it) => Kind::Enrolment(instance::enrolment(it)),
        Row::Audience(it) => Kind::Audience(audience::audience(it)),
        Row::IdentityProvider(it) => Kind::Platform(identity_provider::identity_provider(it)),
        Row::ProviderToken(it) => Kind::PlatformToken(identity_provider::provider_token(it)),
        Row::IssuingCa(it) => Kind::IssuingCa(workload_ca::issuing_ca(it)),
        Row::WorkloadRoot(it) => Kind::WorkloadRoot(workload_ca::workload_root(it)),
        Row::PublicKey(it) => Kind::PublicKey(bytes(&it.spki)),
        Row::TrustDomain(it) => Kind::TrustDomain(trust_domain::trust_domain(it)),
        Row::Finding(it) => Kind::Finding(finding::finding(it)),
        Row::Pending(it) => Kind::Pending(pending::pending(it)),
        Row::Link(it, ends_ms) => Kind::Link(suspension::link(it, *ends_ms)),
        Row::PreviousIdentityProvider(it) => {
            Kind::FormerPlatform(identity_provider::identity_provider(it))
        }
        Row::Connection(it) => Kind::Connection(gateway::connection_row(it)),
        Row::Budget(it) => Kind::Budget(budget::row(it)),
        Row::Prices(it) => Kind::Prices(price::list(it)),
        Row::Login(it) => Kind::Login(person::login(it)),
        Row::PersonBudget(it) => Kind::PersonBudget(budget::row(it)),
        Row::HeldCall(it) => Kind::HeldCall(held_call::row(it)),
        Row::Person(it) => Kind::Person(person::account(it)),
        Row::Pool(it) => Kind::Pool(pool::row(it)),
    };
    pb::Row {
        version: VERSION,
        kind: Some(kind),
    }
    .encode_to_vec()
    .into()
}

pub(crate) fn decode_row(encoded: Bytes) -> Result<Row, Undecodable> {
    use pb::row::Kind;
    let row = pb::Row::decode(encoded)?;
    check_version("a row of the state", row.version)?;
    Ok(
        match row.kind.ok_or(Undecodable::Unknown("a row of the state"))? {
            Kind::Clock(it) => Row::Clock(ClockRecord {
                applied: Revision(it.applied),
                log_time_ms: it.log_time_ms,
                announced_time_s: it.announced_time_s,
            }),
            Kind::Meta(it) => Row::Meta(record::read_meta(&it)?),
            Kind::Settings(it) => Row::Settings(Arc::new(read_settings(&it)?)),
            Kind::Epoch(it) => Row::Epoch(record::read_epoch(&it)),
            Kind::Agent(it) => Row::Agent(Arc::new(agent::read_agent(it)?)),
            Kind::Owner(it) => Row::Owner(Arc::new(record::read_owner(&it)?)),
            Kind::GrantSet(it) => Row::GrantSet(Arc::new(record::read_grant_set(&it)?)),
            Kind::Operator(it) => Row::Operator(Arc::new(principal::read_operator(it)?)),
            Kind::Service(it) => Row::Service(Arc::new(principal::read_service(it)?)),
            Kind::Node(it) => Row::Node(Arc::new(record::read_node(&it)?)),
            Kind::Issuer(it) => Row::SigningKey(Arc::new(record::read_signing_key(&it)?)),
            Kind::Suspension(it) => suspension::read_suspension(&it)?,
            Kind::Watermark(it) => Row::Watermark(
                read_subject(required(it.subject.as_ref(), "watermark.subject")?)?,
                Revision(it.revision),
            ),
            Kind::RevokedToken(token) => Row::RevokedToken(read_token_id(&token)?, None),
            Kind::DatedRevokedToken(it) => {
                Row::RevokedToken(read_token_id(&it.token)?, Some(Revision(it.revoked_at)))
            }
            Kind::Request(it) => {
                let (key, it) = record::read_request(&it)?;
                Row::Request(key, Arc::new(it))
            }
            Kind::ClusterVersion(it) => Row::Version(record::read_version(&it)?),
            Kind::Calendar(it) => Row::WallClock(Arc::new(record::read_wall_clock(&it))),
            Kind::Instance(it) => Row::Instance(Arc::new(instance::read_instance(&it)?)),
            Kind::Enrolment(it) => Row::Enrolment(Arc::new(instance::read_enrolment(&it)?)),
            Kind::Audience(it) => Row::Audience(Arc::new(audience::read_audience(&it)?)),
            Kind::Platform(it) => {
                Row::IdentityProvider(Arc::new(identity_provider::read_identity_provider(&it)?))
            }
            Kind::IssuingCa(it) => Row::IssuingCa(Arc::new(workload_ca::read_issuing_ca(&it)?)),
            Kind::WorkloadRoot(it) => {
                Row::WorkloadRoot(Arc::new(workload_ca::read_workload_root(&it)))
            }
            Kind::PublicKey(spki) => Row::PublicKey(Arc::new(PublicKeyRecord {
                key: KeyThumbprint::of_spki(&spki),
                spki: spki.as_ref().into(),
            })),
            Kind::TrustDomain(it) => {
                Row::TrustDomain(Arc::new(trust_domain::read_trust_domain(&it)?))
            }
            Kind::Finding(it) => Row::Finding(Arc::new(finding::read_finding(&it)?)),
            Kind::Pending(it) => Row::Pending(Arc::new(pending::read_pending(&it)?)),
            Kind::Link(it) => suspension::read_link(&it)?,
            Kind::FormerPlatform(it) => Row::PreviousIdentityProvider(Arc::new(
                identity_provider::read_identity_provider(&it)?,
            )),
            Kind::Connection(it) => Row::Connection(Arc::new(gateway::read_connection_row(&it)?)),
            Kind::Budget(it) => Row::Budget(Arc::new(budget::read_row(&it)?)),
            Kind::Prices(it) => Row::Prices(price::read_list(&it)?),
            Kind::Login(it) => Row::Login(Arc::new(person::read_login(&it)?)),
            Kind::PersonBudget(it) => Row::PersonBudget(Arc::new(budget::read_row(&it)?)),
            Kind::HeldCall(it) => Row::HeldCall(Arc::new(held_call::read_row(&it)?)),
            Kind::Person(it) => Row::Person(Arc::new(person::read_account(&it)?)),
            Kind::Pool(it) => Row::Pool(Arc::new(pool::read_row(&it)?)),
            Kind::PlatformToken(it) => {
                Row::ProviderToken(Arc::new(identity_provider::read_provider_token(&it)?))
            }
        },
    )
}
