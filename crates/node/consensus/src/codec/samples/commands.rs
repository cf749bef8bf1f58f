//! Strategies for arbitrary commands.

use chancery_authority::{
    CLUSTER_VERSION, CallAnswer, CallLogHead, Command, KeyChange, LogIn, OperatorChange, Promotion,
    Recording, RecordsHead, RecordsTree, RollupsHead, ServiceChange,
};
use chancery_credential::{ClusterId, InstanceNumber, Revision};
use proptest::{collection::vec, option, prelude::*};

use crate::codec::{
    account::samples::account_update,
    agent::samples::agent_spec,
    budget::samples::{budget_key, slice_report},
    finding::samples::{finding_spec, slowing},
    gateway::samples::{connection, connection_name, gateway_spec},
    held_call::samples::call_spec,
    identity_provider::samples::{identity_provider_spec, provider_enrolment, sign_in},
    instance::samples::{address, enrolment_spec, secret},
    person::samples::{naming, person},
    price::samples::price_list,
    trust_domain::samples::{renewal, trust_domain_spec},
    workload_ca::samples::certification,
};

use super::{
    agent_id, algorithm, audience, bootstrap, epoch_number, grant, grant_set_name, node_number,
    node_spec, open_signing_key, operator_spec, owner_name, peer_key, principal_name, revision,
    service_spec, settings_change, signing_key_number, subject, text, thumbprint, token_id,
};

/// One strategy for each command, in the order of [`command_kind`].
pub(crate) fn commands() -> Vec<BoxedStrategy<Command>> {
    vec![
        bootstrap().prop_map(Command::Bootstrap).boxed(),
        Just(Command::Tick).boxed(),
        agent_spec().prop_map(Command::RegisterAgent).boxed(),
        (agent_spec(), any::<bool>(), any::<Option<u64>>())
            .prop_map(|(spec, keep_tokens, changed_at)| Command::UpdateAgent {
                spec,
                keep_tokens,
                changed_at: changed_at.map(Revision),
            })
            .boxed(),
        agent_id().prop_map(Command::RemoveAgent).boxed(),
        subject().prop_map(Command::Suspend).boxed(),
        subject().prop_map(Command::Resume).boxed(),
        subject().prop_map(Command::RevokeTokens).boxed(),
        (token_id(), option::of(agent_id()))
            .prop_map(|(token, agent)| Command::RevokeToken { token, agent })
            .boxed(),
        (owner_name(), text(), any::<bool>())
            .prop_map(|(name, description, is_tenant)| Command::AddOwner {
                name,
                description,
                is_tenant,
            })
            .boxed(),
        (grant_set_name(), vec(grant(), 0..4), any::<bool>())
            .prop_map(|(name, grants, keep_tokens)| Command::PutGrantSet {
                name,
                grants,
                keep_tokens,
            })
            .boxed(),
        operator_spec().prop_map(Command::AddOperator).boxed(),
        service_spec().prop_map(Command::AddService).boxed(),
        principal_name().prop_map(Command::RemoveOperator).boxed(),
        principal_name().prop_map(Command::RemoveService).boxed(),
        any::<bool>()
            .prop_map(|emergency| Command::OpenEpoch { emergency })
            .boxed(),
        open_signing_key().prop_map(Command::OpenSigningKey).boxed(),
        signing_key_number()
            .prop_map(Command::RetireSigningKey)
            .boxed(),
        signing_key_number()
            .prop_map(Command::ExpireSigningKey)
            .boxed(),
        signing_key_number()
            .prop_map(Command::RevokeSigningKey)
            .boxed(),
        epoch_number().prop_map(Command::RevokeEpoch).boxed(),
        node_number().prop_map(Command::RevokeNode).boxed(),
        node_spec().prop_map(Command::AdmitNode).boxed(),
        node_number().prop_map(Command::RetireNode).boxed(),
        (node_number(), peer_key())
            .prop_map(|(node, peer_key)| Command::ReadmitNode { node, peer_key })
            .boxed(),
        revision().prop_map(Command::RaiseGcHorizon).boxed(),
        settings_change().prop_map(Command::SetSettings).boxed(),
        Just(Command::ExpireRegistrations).boxed(),
        (revision(), any::<[u8; 32]>())
            .prop_map(|(at, digest)| Command::CompareState { at, digest })
            .boxed(),
        (node_number(), promotion())
            .prop_map(|(node, promotion)| Command::PromoteNode { node, promotion })
            .boxed(),
        (node_number(), thumbprint())
            .prop_map(|(node, key)| Command::RemoveNode { node, key })
            .boxed(),
        grant_set_name().prop_map(Command::RemoveGrantSet).boxed(),
        revision().prop_map(Command::ForgetPrevious).boxed(),
        (operator_spec(), key_change(), any::<[bool; 3]>())
            .prop_map(|(spec, keys, [roles, expires, owners])| {
                Command::UpdateOperator(OperatorChange {
                    name: spec.name,
                    roles: roles.then_some(spec.roles),
                    keys,
                    expires_at: expires.then_some(spec.expires_at),
                    owners: owners.then_some(spec.owners),
                })
            })
            .boxed(),
        (service_spec(), key_change())
            .prop_map(|(spec, keys)| {
                Command::UpdateService(ServiceChange {
                    name: spec.name,
                    audiences: Some(spec.audiences).filter(|audiences| !audiences.is_empty()),
                    keys,
                    introspection: spec.introspection,
                })
            })
            .boxed(),
        vec(agent_spec(), 0..4)
            .prop_map(Command::RegisterAgents)
            .boxed(),
        (0..=CLUSTER_VERSION)
            .prop_map(Command::RaiseVersion)
            .boxed(),
        enrolment_spec().prop_map(Command::AddEnrolment).boxed(),
        (thumbprint(), text())
            .prop_map(|(key, description)| {
                let description = description.into();
                Command::Enrol { key, description }
            })
            .boxed(),
        vec(any::<u64>().prop_map(InstanceNumber), 0..4)
            .prop_map(Command::RenewInstances)
            .boxed(),
        any::<u64>()
            .prop_map(|number| Command::EndInstance(InstanceNumber(number)))
            .boxed(),
        Just(Command::ExpireInstances).boxed(),
        (
            audience(),
            option::of(algorithm()),
            option::of(any::<bool>()),
            option::of(option::of(super::agent_id())),
            super::introspection(),
            super::token_rules(0),
        )
            .prop_map(
                |(audience, algorithm, status_list, agent, introspection, token_rules)| {
                    Command::PutAudience {
                        audience,
                        algorithm,
                        status_list,
                        agent,
                        introspection,
                        token_rules,
                    }
                },
            )
            .boxed(),
        audience().prop_map(Command::RemoveAudience).boxed(),
        identity_provider_spec()
            .prop_map(Command::PutIdentityProvider)
            .boxed(),
        principal_name()
            .prop_map(Command::RemoveIdentityProvider)
            .boxed(),
        provider_enrolment()
            .prop_map(Command::EnrolByIdentityProvider)
            .boxed(),
        (node_number(), peer_key())
            .prop_map(|(node, key)| Command::OfferIssuingCa { node, key })
            .boxed(),
        certification().prop_map(Command::CertifyIssuingCas).boxed(),
        (any::<[u64; 3]>(), address(), option::of(secret()))
            .prop_map(
                |([instance, previous, number], from, exclusive)| Command::BeginRun {
                    instance: InstanceNumber(instance),
                    previous,
                    number,
                    from,
                    exclusive,
                },
            )
            .boxed(),
        proptest::collection::vec(any::<u8>(), 0..100)
            .prop_map(|spki| Command::KeepPublicKey(spki.into()))
            .boxed(),
        trust_domain_spec()
            .prop_map(Command::PutTrustDomain)
            .boxed(),
        trust_domain_spec()
            .prop_map(|spec| Command::RemoveTrustDomain(spec.name))
            .boxed(),
        renewal().prop_map(Command::RenewTrustBundle).boxed(),
        (
            node_number(),
            any::<[u64; 5]>(),
            any::<[u8; 32]>(),
            any::<Option<(u64, [u8; 32])>>(),
            any::<Option<(u64, [u8; 32], (u32, u32))>>(),
        )
            .prop_map(
                |(node, [segment, length, records, generation, random], hash, rollups, tree)| {
                    Command::NoteRecords(RecordsHead {
                        node,
                        cluster_id: ClusterId { generation, random },
                        segment,
                        length,
                        records,
                        hash,
                        rollups: rollups.map(|(file, hash)| RollupsHead { file, hash }),
                        tree: tree.map(|(first, root, signing_keys)| RecordsTree {
                            first,
                            root,
                            issuers: signing_keys,
                        }),
                    })
                },
            )
            .boxed(),
        finding_spec().prop_map(Command::RaiseFinding).boxed(),
        (revision(), any::<bool>())
            .prop_map(|(number, safe)| Command::CloseFinding { number, safe })
            .boxed(),
        (agent_id(), slowing())
            .prop_map(|(agent, slow)| Command::ThrottleAgent { agent, slow })
            .boxed(),
        revision().prop_map(Command::Approve).boxed(),
        revision().prop_map(Command::Decline).boxed(),
        sign_in().prop_map(Command::SignIn).boxed(),
        Just(Command::SignOut).boxed(),
        (grant_set_name(), vec(owner_name(), 0..3))
            .prop_map(|(name, owners)| Command::ShareGrantSet { name, owners })
            .boxed(),
        gateway_spec().prop_map(Command::PutGateway).boxed(),
        principal_name().prop_map(Command::RemoveGateway).boxed(),
        (connection(), option::of(revision()))
            .prop_map(|(connection, replaces)| Command::PutConnection {
                connection: Box::new(connection),
                replaces,
            })
            .boxed(),
        connection_name()
            .prop_map(Command::RemoveConnection)
            .boxed(),
        (
            budget_key(),
            any::<u64>(),
            proptest::option::of(crate::codec::budget::samples::rule()),
        )
            .prop_map(|(key, limit, reservation)| Command::PutBudget {
                key,
                limit,
                reservation,
            })
            .boxed(),
        budget_key().prop_map(Command::RemoveBudget).boxed(),
        vec(slice_report(), 0..3)
            .prop_map(Command::LeaseBudgets)
            .boxed(),
        price_list().prop_map(Command::PutPrices).boxed(),
        (connection_name(), "[a-z]{0,9}")
            .prop_map(|(connection, routes)| Command::PutRoutes { connection, routes })
            .boxed(),
        account_update()
            .prop_map(|it| Command::UpdateAccount(Box::new(it)))
            .boxed(),
        (connection_name(), any::<[bool; 3]>())
            .prop_map(
                |(connection, [resources, paths, required])| Command::PutRecording {
                    connection,
                    recording: Recording {
                        resources,
                        paths,
                        required,
                    },
                },
            )
            .boxed(),
        (node_number(), any::<[u64; 2]>(), any::<[u8; 32]>())
            .prop_map(|(node, [segment, length], hash)| {
                Command::NoteCalls(CallLogHead {
                    node,
                    segment,
                    length,
                    hash,
                })
            })
            .boxed(),
        (connection_name(), any::<bool>())
            .prop_map(|(connection, requires_grants)| Command::PutProviderPolicy {
                connection,
                requires_grants,
            })
            .boxed(),
        (person(), thumbprint(), any::<u64>())
            .prop_map(|(person, key, lasts_ms)| {
                Command::LogIn(Box::new(LogIn {
                    person,
                    key,
                    lasts_ms,
                }))
            })
            .boxed(),
        vec((any::<u64>().prop_map(InstanceNumber), person()), 0..3)
            .prop_map(Command::ConfirmPeople)
            .boxed(),
        call_spec()
            .prop_map(|it| Command::HoldCall(Box::new(it)))
            .boxed(),
        (
            revision(),
            prop_oneof![
                Just(CallAnswer::Once),
                Just(CallAnswer::No),
                any::<u64>().prop_map(CallAnswer::For)
            ],
        )
            .prop_map(|(number, answer)| Command::AnswerCall { number, answer })
            .boxed(),
        (revision(), any::<u64>(), any::<bool>())
            .prop_map(|(number, holder, release)| Command::ClaimCall {
                number,
                holder,
                release,
            })
            .boxed(),
        (revision(), any::<u64>(), any::<u16>())
            .prop_map(|(number, holder, status)| Command::ReportCall {
                number,
                holder,
                status,
            })
            .boxed(),
        vec(naming(), 0..3).prop_map(Command::NotePeople).boxed(),
        (principal_name(), vec(agent_id(), 0..3))
            .prop_map(|(identity_provider, people)| Command::ReleaseNames {
                identity_provider,
                people,
            })
            .boxed(),
        any::<u64>()
            .prop_map(|it| Command::ExposeKey(InstanceNumber(it)))
            .boxed(),
        signing_key_number()
            .prop_map(Command::ReleaseSigningKey)
            .boxed(),
        crate::codec::pool::samples::change()
            .prop_map(|it| Command::PutPool(Box::new(it)))
            .boxed(),
        (principal_name(), any::<bool>())
            .prop_map(|(name, compromised)| Command::RemovePool { name, compromised })
            .boxed(),
        crate::codec::pool::samples::join()
            .prop_map(|it| Command::JoinPool(Box::new(it)))
            .boxed(),
    ]
}

fn key_change() -> impl Strategy<Value = KeyChange> {
    (vec(thumbprint(), 0..3), vec(thumbprint(), 0..3))
        .prop_map(|(added, removed)| KeyChange { added, removed })
}

fn promotion() -> impl Strategy<Value = Promotion> {
    prop::sample::select(vec![
        Promotion::Learner,
        Promotion::Voter,
        Promotion::Leader,
    ])
}

/// The index of a command in [`commands`]. A new command does not compile until it is added here.
pub(in crate::codec) fn command_kind(command: &Command) -> usize {
    match command {
        Command::Bootstrap(_) => 0,
        Command::Tick => 1,
        Command::RegisterAgent(_) => 2,
        Command::UpdateAgent { .. } => 3,
        Command::RemoveAgent(_) => 4,
        Command::Suspend(_) => 5,
        Command::Resume(_) => 6,
        Command::RevokeTokens(_) => 7,
        Command::RevokeToken { .. } => 8,
        Command::AddOwner { .. } => 9,
        Command::PutGrantSet { .. } => 10,
        Command::AddOperator(_) => 11,
        Command::AddService(_) => 12,
        Command::RemoveOperator(_) => 13,
        Command::RemoveService(_) => 14,
        Command::OpenEpoch { .. } => 15,
        Command::OpenSigningKey(_) => 16,
        Command::RetireSigningKey(_) => 17,
        Command::ExpireSigningKey(_) => 18,
        Command::RevokeSigningKey(_) => 19,
        Command::RevokeEpoch(_) => 20,
        Command::RevokeNode(_) => 21,
        Command::AdmitNode(_) => 22,
        Command::RetireNode(_) => 23,
        Command::ReadmitNode { .. } => 24,
        Command::RaiseGcHorizon(_) => 25,
        Command::SetSettings(_) => 26,
        Command::ExpireRegistrations => 27,
        Command::CompareState { .. } => 28,
        Command::PromoteNode { .. } => 29,
        Command::RemoveNode { .. } => 30,
        Command::RemoveGrantSet(_) => 31,
        Command::ForgetPrevious(_) => 32,
        Command::UpdateOperator(_) => 33,
        Command::UpdateService(_) => 34,
        Command::RegisterAgents(_) => 35,
        Command::RaiseVersion(_) => 36,
        Command::AddEnrolment(_) => 37,
        Command::Enrol { .. } => 38,
        Command::RenewInstances(_) => 39,
        Command::EndInstance(_) => 40,
        Command::ExpireInstances => 41,
        Command::PutAudience { .. } => 42,
        Command::RemoveAudience(_) => 43,
        Command::PutIdentityProvider(_) => 44,
        Command::RemoveIdentityProvider(_) => 45,
        Command::EnrolByIdentityProvider(_) => 46,
        Command::OfferIssuingCa { .. } => 47,
        Command::CertifyIssuingCas(_) => 48,
        Command::BeginRun { .. } => 49,
        Command::KeepPublicKey(_) => 50,
        Command::PutTrustDomain(_) => 51,
        Command::RemoveTrustDomain(_) => 52,
        Command::RenewTrustBundle(_) => 53,
        Command::NoteRecords(_) => 54,
        Command::RaiseFinding(_) => 55,
        Command::CloseFinding { .. } => 56,
        Command::ThrottleAgent { .. } => 57,
        Command::Approve(_) => 58,
        Command::Decline(_) => 59,
        Command::SignIn(_) => 60,
        Command::SignOut => 61,
        Command::ShareGrantSet { .. } => 62,
        Command::PutGateway(_) => 63,
        Command::RemoveGateway(_) => 64,
        Command::PutConnection { .. } => 65,
        Command::RemoveConnection(_) => 66,
        Command::PutBudget { .. } => 67,
        Command::RemoveBudget(_) => 68,
        Command::LeaseBudgets(_) => 69,
        Command::PutPrices(_) => 70,
        Command::PutRoutes { .. } => 71,
        Command::UpdateAccount(_) => 72,
        Command::PutRecording { .. } => 73,
        Command::NoteCalls(_) => 74,
        Command::PutProviderPolicy { .. } => 75,
        Command::LogIn(_) => 76,
        Command::ConfirmPeople(_) => 77,
        Command::HoldCall(_) => 78,
        Command::AnswerCall { .. } => 79,
        Command::ClaimCall { .. } => 80,
        Command::ReportCall { .. } => 81,
        Command::NotePeople(_) => 82,
        Command::ReleaseNames { .. } => 83,
        Command::ExposeKey(_) => 84,
        Command::ReleaseSigningKey(_) => 85,
        Command::PutPool(_) => 86,
        Command::RemovePool { .. } => 87,
        Command::JoinPool(_) => 88,
    }
}
