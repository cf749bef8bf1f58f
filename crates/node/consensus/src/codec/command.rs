//! Commands, as they are stored in the Raft log.

use bytes::Bytes;
use chancery_authority::{Command, Promotion, Stamp, Stamped};
use chancery_credential::{EpochNumber, InstanceNumber, NodeNumber, Revision, SigningKeyNumber};
use chancery_transparency::sha256;
use chancery_wire::log as pb;
use prost::Message;

use super::{
    Undecodable, account,
    agent::{agent_spec, read_agent_spec, read_agent_specs},
    audience::{
        algorithm, introspection, read_agent, read_algorithm, read_introspection, read_token_rules,
        token_rules,
    },
    budget, check_version, finding, gateway,
    grant::{grants, read_grants, read_subject, subject},
    held_call,
    identity_provider::{
        identity_provider_spec, provider_enrolment, read_identity_provider_spec,
        read_provider_enrolment, read_sign_in, sign_in,
    },
    instance::{enrolment_spec, read_enrolment_spec, read_secret_hash},
    meta::{read_meta, read_stamp, stamp},
    person, pool, price,
    principal::{
        operator_change, operator_spec, read_operator_change, read_operator_spec,
        read_service_change, read_service_spec, service_change, service_spec,
    },
    raft::required,
    record::read_cluster_version,
    records_head,
    scalar::{
        array, bytes, parse, parse_all, read_peer_key, read_thumbprint, read_token_id, text, texts,
    },
    settings::{read_settings_change, settings_change},
    spec::{
        bootstrap, node_spec, open_signing_key, read_bootstrap, read_node_spec,
        read_open_signing_key,
    },
    trust_domain::{read_renewal, read_trust_domain_spec, renewal, trust_domain_spec},
    workload_ca::{certification, read_certification},
};

/// Adds the leader's stamp to an encoded proposal. A `StampedCommand` has the fields of a
/// `Proposal` and the stamp, and protobuf allows the stamp to follow them.
pub(crate) fn encode_stamped(proposal: &[u8], by_leader: &Stamp) -> Bytes {
    let more = pb::StampedCommand {
        stamp: Some(stamp(by_leader)),
        ..pb::StampedCommand::default()
    };
    [proposal, &more.encode_to_vec()].concat().into()
}

pub(crate) fn decode_stamped(bytes: Bytes) -> Result<Stamped, Undecodable> {
    let message = pb::StampedCommand::decode(bytes)?;
    check_version("a command", message.version)?;
    Ok(Stamped {
        command: read_command(message.command.as_ref())?,
        meta: read_meta(message.meta.as_ref())?,
        stamp: read_stamp(message.stamp.as_ref())?,
    })
}

/// The SHA-256 digest of the encoded command alone. It distinguishes a retry of a request from
/// another command with the same request id.
pub(super) fn digest_of(command: &pb::Command) -> [u8; 32] {
    sha256(&[&command.encode_to_vec()])
}

#[cfg(test)]
pub(crate) fn command_digest(what: &Command) -> [u8; 32] {
    digest_of(&command(what))
}

#[deny(clippy::wildcard_enum_match_arm)]
pub(super) fn command(command: &Command) -> pb::Command {
    use pb::command::Kind;
    let kind = match command {
        Command::Bootstrap(it) => Kind::Bootstrap(bootstrap(it)),
        Command::Tick => Kind::Tick(pb::Nothing {}),
        Command::RegisterAgent(spec) => Kind::RegisterAgent(agent_spec(spec)),
        Command::RegisterAgents(specs) => Kind::RegisterAgents(pb::RegisterAgents {
            specs: specs.iter().map(agent_spec).collect(),
        }),
        Command::UpdateAgent {
            spec,
            keep_tokens,
            changed_at,
        } => Kind::UpdateAgent(pb::UpdateAgent {
            spec: Some(agent_spec(spec)),
            keep_held: *keep_tokens,
            changed_at: changed_at.map(|revision| revision.0),
        }),
        Command::RemoveAgent(id) => Kind::RemoveAgent(text(id)),
        Command::Suspend(it) => Kind::Suspend(subject(it)),
        Command::Resume(it) => Kind::Resume(subject(it)),
        Command::RevokeTokens(it) => Kind::RevokeHeld(subject(it)),
        Command::RevokeToken { token, agent } => Kind::RevokeToken(pb::RevokeToken {
            token: bytes(token.as_bytes()),
            agent: agent.as_ref().map(text),
        }),
        Command::AddOwner {
            name,
            description,
            is_tenant,
        } => Kind::AddOwner(pb::AddOwner {
            is_tenant: *is_tenant,
            name: text(name),
            description: description.clone(),
        }),
        Command::PutGrantSet {
            name,
            grants: list,
            keep_tokens,
        } => Kind::PutGrantSet(pb::PutGrantSet {
            name: text(name),
            grants: grants(list),
            keep_held: *keep_tokens,
        }),
        Command::RemoveGrantSet(name) => Kind::RemoveGrantSet(text(name)),
        Command::AddOperator(spec) => Kind::AddOperator(operator_spec(spec)),
        Command::AddService(spec) => Kind::AddService(service_spec(spec)),
        Command::UpdateOperator(change) => Kind::UpdateOperator(operator_change(change)),
        Command::UpdateService(change) => Kind::UpdateService(service_change(change)),
        Command::RemoveOperator(name) => Kind::RemoveOperator(text(name)),
        Command::RemoveService(name) => Kind::RemoveService(text(name)),
        Command::OpenEpoch { emergency } => Kind::OpenEpoch(pb::OpenEpoch {
            emergency: *emergency,
        }),
        Command::OpenSigningKey(it) => Kind::OpenIssuer(open_signing_key(it)),
        Command::ReleaseSigningKey(number) => Kind::ReleaseIssuer(number.0),
        Command::RetireSigningKey(number) => Kind::RetireIssuer(number.0),
        Command::ExpireSigningKey(number) => Kind::ExpireIssuer(number.0),
        Command::RevokeSigningKey(number) => Kind::RevokeIssuer(number.0),
        Command::RevokeEpoch(number) => Kind::RevokeEpoch(number.0),
        Command::RevokeNode(number) => Kind::RevokeNode(number.0),
        Command::AdmitNode(spec) => Kind::AdmitNode(node_spec(spec)),
        Command::RetireNode(number) => Kind::RetireNode(number.0),
        Command::ReadmitNode { node, peer_key } => Kind::ReadmitNode(pb::ReadmitNode {
            node: node.0,
            peer_key: bytes(peer_key.spki()),
        }),
        Command::PromoteNode {
            node,
            promotion: place,
        } => Kind::SeatNode(pb::SeatNode {
            node: node.0,
            seat: promotion(*place).into(),
        }),
        Command::RemoveNode { node, key } => Kind::RemoveNode(pb::RemoveNode {
            node: node.0,
            key: bytes(key.as_bytes()),
        }),
        Command::RaiseGcHorizon(revision) => Kind::RaiseFloor(revision.0),
        Command::SetSettings(it) => Kind::SetSettings(settings_change(it)),
        Command::ForgetPrevious(since) => Kind::ForgetFormer(since.0),
        Command::ExpireRegistrations => Kind::ExpireRegistrations(pb::Nothing {}),
        Command::CompareState { at, digest } => Kind::CompareState(pb::CompareState {
            at: at.0,
            digest: bytes(digest),
        }),
        Command::RaiseVersion(number) => Kind::RaiseVersion(*number),
        Command::AddEnrolment(spec) => Kind::AddEnrolment(enrolment_spec(spec)),
        Command::Enrol { key, description } => Kind::Enrol(pb::Enrol {
            key: bytes(key.as_bytes()),
            description: text(description),
        }),
        Command::RenewInstances(numbers) => Kind::RenewInstances(pb::RenewInstances {
            numbers: numbers.iter().map(|number| number.0).collect(),
        }),
        Command::EndInstance(number) => Kind::EndInstance(number.0),
        Command::ExpireInstances => Kind::ExpireInstances(pb::Nothing {}),
        Command::BeginRun {
            instance,
            previous,
            number,
            from,
            exclusive,
        } => Kind::BeginRun(pb::BeginRun {
            instance: instance.0,
            former: *previous,
            number: *number,
            from: text(from),
            exclusive: exclusive.map(|secret| bytes(secret.as_bytes())),
        }),
        Command::PutAudience {
            audience,
            algorithm: signs,
            status_list,
            agent,
            introspection: settings,
            token_rules: rules,
        } => Kind::PutAudience(pb::PutAudience {
            audience: text(audience),
            algorithm: signs.map_or(0, |signs| algorithm(signs).into()),
            status_list: *status_list,
            agent: agent
                .as_ref()
                .map(|id| id.as_ref().map(text).unwrap_or_default()),
            introspection: introspection(*settings),
            token_rules: token_rules(rules),
        }),
        Command::RemoveAudience(audience) => Kind::RemoveAudience(text(audience)),
        Command::PutIdentityProvider(spec) => Kind::PutPlatform(identity_provider_spec(spec)),
        Command::RemoveIdentityProvider(name) => Kind::RemovePlatform(text(name)),
        Command::EnrolByIdentityProvider(it) => Kind::EnrolByPlatform(provider_enrolment(it)),
        Command::OfferIssuingCa { node, key } => Kind::OfferIssuingCa(pb::OfferIssuingCa {
            node: node.0,
            key: bytes(key.spki()),
        }),
        Command::CertifyIssuingCas(it) => Kind::CertifyIssuingCas(certification(it)),
        Command::KeepPublicKey(spki) => Kind::KeepPublicKey(bytes(spki)),
        Command::PutTrustDomain(spec) => Kind::PutTrustDomain(trust_domain_spec(spec)),
        Command::RemoveTrustDomain(name) => Kind::RemoveTrustDomain(text(name)),
        Command::RenewTrustBundle(it) => Kind::RenewTrustBundle(renewal(it)),
        Command::RaiseFinding(spec) => Kind::RaiseFinding(finding::finding_spec(spec)),
        Command::CloseFinding { number, safe } => Kind::CloseFinding(pb::CloseFinding {
            number: number.0,
            safe: *safe,
        }),
        Command::ThrottleAgent { agent, slow } => Kind::SlowAgent(pb::SlowAgent {
            agent: text(agent),
            slow: Some(finding::slowing(*slow)),
        }),
        Command::SignIn(it) => Kind::SignIn(sign_in(it)),
        Command::SignOut => Kind::SignOut(pb::Nothing {}),
        Command::ShareGrantSet { name, owners } => Kind::ShareGrantSet(pb::ShareGrantSet {
            name: text(name),
            owners: texts(owners),
        }),
        Command::NoteRecords(head) => Kind::NoteRecords(records_head::records_head(head)),
        Command::Approve(number) => Kind::Approve(number.0),
        Command::Decline(number) => Kind::Decline(number.0),
        Command::PutGateway(spec) => Kind::PutGateway(gateway::gateway_spec(spec)),
        Command::RemoveGateway(name) => Kind::RemoveGateway(text(name)),
        Command::PutConnection {
            connection,
            replaces,
        } => Kind::PutConnection(gateway::put_connection(connection, *replaces)),
        Command::RemoveConnection(name) => Kind::RemoveConnection(text(name)),
        Command::PutBudget {
            key,
            limit,
            reservation,
        } => Kind::PutBudget(pb::PutBudget {
            key: Some(budget::key(key)),
            limit: *limit,
            reservation: reservation.map(|rule| rule as u32),
        }),
        Command::RemoveBudget(key) => Kind::RemoveBudget(budget::key(key)),
        Command::LeaseBudgets(reports) => Kind::LeaseBudgets(budget::reports(reports)),
        Command::UpdateAccount(update) => Kind::UpdateAccount(account::update(update)),
        Command::LogIn(it) => Kind::LogIn(person::log_in(it)),
        Command::ConfirmPeople(it) => Kind::ConfirmPeople(person::confirmations(it)),
        Command::HoldCall(it) => Kind::HoldCall(held_call::spec(it)),
        Command::AnswerCall { number, answer } => {
            Kind::AnswerCall(held_call::answer(*number, *answer))
        }
        Command::ClaimCall {
            number,
            holder,
            release,
        } => Kind::ClaimCall(pb::ClaimCall {
            number: number.0,
            holder: *holder,
            release: *release,
        }),
        Command::ReportCall {
            number,
            holder,
            status,
        } => Kind::ReportCall(pb::ReportCall {
            number: number.0,
            holder: *holder,
            status: (*status).into(),
        }),
        Command::NotePeople(it) => Kind::NotePeople(person::namings(it)),
        Command::ReleaseNames {
            identity_provider,
            people,
        } => Kind::ReleaseNames(pb::ReleaseNames {
            platform: text(identity_provider),
            people: texts(people),
        }),
        Command::ExposeKey(number) => Kind::ExposeKey(number.0),
        Command::PutPool(it) => Kind::PutPool(pool::change(it)),
        Command::RemovePool { name, compromised } => Kind::RemovePool(pb::RemovePool {
            name: text(name),
            compromised: *compromised,
        }),
        Command::JoinPool(it) => Kind::JoinPool(pool::join(it)),
        Command::PutPrices(list) => Kind::PutPrices(price::list(list)),
        Command::PutProviderPolicy {
            connection,
            requires_grants,
        } => Kind::PutProviderPolicy(pb::PutProviderPolicy {
            connection: text(connection),
            requires_grants: *requires_grants,
        }),
        Command::PutRecording {
            connection,
            recording,
        } => Kind::PutRecording(pb::PutRecording {
            connection: text(connection),
            recording: gateway::recording(*recording),
        }),
        Command::NoteCalls(head) => Kind::NoteCalls(records_head::call_log_head(head)),
        Command::PutRoutes { connection, routes } => Kind::PutRoutes(pb::PutRoutes {
            connection: text(connection),
            routes: routes.clone(),
        }),
    };
    pb::Command { kind: Some(kind) }
}

#[deny(clippy::wildcard_enum_match_arm)]
pub(super) fn read_command(command: Option<&pb::Command>) -> Result<Command, Undecodable> {
    use pb::command::Kind;
    let command = required(command, "command")?;
    Ok(
        match command
            .kind
            .as_ref()
            .ok_or(Undecodable::Unknown("a command"))?
        {
            Kind::Bootstrap(it) => Command::Bootstrap(read_bootstrap(it)?),
            Kind::Tick(_) => Command::Tick,
            Kind::RegisterAgent(spec) => Command::RegisterAgent(read_agent_spec(spec)?),
            Kind::RegisterAgents(all) => Command::RegisterAgents(read_agent_specs(&all.specs)?),
            Kind::UpdateAgent(update) => Command::UpdateAgent {
                spec: read_agent_spec(required(update.spec.as_ref(), "update_agent.spec")?)?,
                keep_tokens: update.keep_held,
                changed_at: update.changed_at.map(Revision),
            },
            Kind::RemoveAgent(id) => Command::RemoveAgent(parse("an agent's id", id)?),
            Kind::Suspend(it) => Command::Suspend(read_subject(it)?),
            Kind::Resume(it) => Command::Resume(read_subject(it)?),
            Kind::RevokeHeld(it) => Command::RevokeTokens(read_subject(it)?),
            Kind::RevokeToken(it) => Command::RevokeToken {
                token: read_token_id(&it.token)?,
                agent: it
                    .agent
                    .as_ref()
                    .map(|id| parse("an agent's id", id))
                    .transpose()?,
            },
            Kind::AddOwner(it) => Command::AddOwner {
                is_tenant: it.is_tenant,
                name: parse("an owner's name", &it.name)?,
                description: it.description.clone(),
            },
            Kind::PutGrantSet(it) => Command::PutGrantSet {
                name: parse("a grant set's name", &it.name)?,
                grants: read_grants(&it.grants)?,
                keep_tokens: it.keep_held,
            },
            Kind::RemoveGrantSet(name) => {
                Command::RemoveGrantSet(parse("a grant set's name", name)?)
            }
            Kind::AddOperator(spec) => Command::AddOperator(read_operator_spec(spec)?),
            Kind::AddService(spec) => Command::AddService(read_service_spec(spec)?),
            Kind::UpdateOperator(it) => Command::UpdateOperator(read_operator_change(it)?),
            Kind::UpdateService(it) => Command::UpdateService(read_service_change(it)?),
            Kind::RemoveOperator(name) => {
                Command::RemoveOperator(parse("an operator's name", name)?)
            }
            Kind::RemoveService(name) => Command::RemoveService(parse("a service's name", name)?),
            Kind::OpenEpoch(it) => Command::OpenEpoch {
                emergency: it.emergency,
            },
            Kind::OpenIssuer(it) => Command::OpenSigningKey(read_open_signing_key(it)?),
            Kind::ReleaseIssuer(number) => Command::ReleaseSigningKey(SigningKeyNumber(*number)),
            Kind::RetireIssuer(number) => Command::RetireSigningKey(SigningKeyNumber(*number)),
            Kind::ExpireIssuer(number) => Command::ExpireSigningKey(SigningKeyNumber(*number)),
            Kind::RevokeIssuer(number) => Command::RevokeSigningKey(SigningKeyNumber(*number)),
            Kind::RevokeEpoch(number) => Command::RevokeEpoch(EpochNumber(*number)),
            Kind::RevokeNode(number) => Command::RevokeNode(NodeNumber(*number)),
            Kind::AdmitNode(spec) => Command::AdmitNode(read_node_spec(spec)?),
            Kind::RetireNode(number) => Command::RetireNode(NodeNumber(*number)),
            Kind::ReadmitNode(it) => Command::ReadmitNode {
                node: NodeNumber(it.node),
                peer_key: read_peer_key(&it.peer_key)?,
            },
            Kind::SeatNode(it) => Command::PromoteNode {
                node: NodeNumber(it.node),
                promotion: read_promotion(it.seat())?,
            },
            Kind::RemoveNode(it) => Command::RemoveNode {
                node: NodeNumber(it.node),
                key: read_thumbprint(&it.key)?,
            },
            Kind::RaiseFloor(revision) => Command::RaiseGcHorizon(Revision(*revision)),
            Kind::SetSettings(it) => Command::SetSettings(read_settings_change(it)?),
            Kind::ForgetFormer(since) => Command::ForgetPrevious(Revision(*since)),
            Kind::ExpireRegistrations(_) => Command::ExpireRegistrations,
            Kind::CompareState(it) => Command::CompareState {
                at: Revision(it.at),
                digest: array("a state's digest", &it.digest)?,
            },
            Kind::RaiseVersion(number) => Command::RaiseVersion(read_cluster_version(*number)?),
            Kind::AddEnrolment(spec) => Command::AddEnrolment(read_enrolment_spec(spec)?),
            Kind::Enrol(it) => Command::Enrol {
                key: read_thumbprint(&it.key)?,
                description: it.description.as_str().into(),
            },
            Kind::RenewInstances(it) => {
                Command::RenewInstances(it.numbers.iter().copied().map(InstanceNumber).collect())
            }
            Kind::EndInstance(number) => Command::EndInstance(InstanceNumber(*number)),
            Kind::ExpireInstances(_) => Command::ExpireInstances,
            Kind::BeginRun(it) => Command::BeginRun {
                instance: InstanceNumber(it.instance),
                previous: it.former,
                number: it.number,
                from: parse("an address", &it.from)?,
                exclusive: it.exclusive.as_deref().map(read_secret_hash).transpose()?,
            },
            Kind::PutAudience(it) => Command::PutAudience {
                audience: parse("an audience", &it.audience)?,
                algorithm: match it.algorithm {
                    0 => None,
                    _ => Some(read_algorithm(it.algorithm())?),
                },
                status_list: it.status_list,
                agent: it.agent.as_deref().map(read_agent).transpose()?,
                introspection: read_introspection(it.introspection)?,
                token_rules: read_token_rules(it.token_rules.as_ref())?,
            },
            Kind::RemoveAudience(audience) => {
                Command::RemoveAudience(parse("an audience", audience)?)
            }
            Kind::PutPlatform(spec) => {
                Command::PutIdentityProvider(read_identity_provider_spec(spec)?)
            }
            Kind::RemovePlatform(name) => {
                Command::RemoveIdentityProvider(parse("an identity provider's name", name)?)
            }
            Kind::EnrolByPlatform(it) => {
                Command::EnrolByIdentityProvider(read_provider_enrolment(it)?)
            }
            Kind::OfferIssuingCa(it) => Command::OfferIssuingCa {
                node: NodeNumber(it.node),
                key: read_peer_key(&it.key)?,
            },
            Kind::CertifyIssuingCas(it) => Command::CertifyIssuingCas(read_certification(it)?),
            Kind::KeepPublicKey(spki) => Command::KeepPublicKey(spki.as_ref().into()),
            Kind::PutTrustDomain(spec) => Command::PutTrustDomain(read_trust_domain_spec(spec)?),
            Kind::RemoveTrustDomain(name) => {
                Command::RemoveTrustDomain(parse("a trust domain", name)?)
            }
            Kind::RenewTrustBundle(it) => Command::RenewTrustBundle(read_renewal(it)?),
            Kind::RaiseFinding(spec) => Command::RaiseFinding(finding::read_finding_spec(spec)?),
            Kind::CloseFinding(it) => Command::CloseFinding {
                number: Revision(it.number),
                safe: it.safe,
            },
            Kind::SlowAgent(it) => Command::ThrottleAgent {
                agent: parse("an agent's id", &it.agent)?,
                slow: finding::read_slowing(required(it.slow.as_ref(), "slow_agent.slow")?),
            },
            Kind::SignIn(it) => Command::SignIn(read_sign_in(it)?),
            Kind::SignOut(_) => Command::SignOut,
            Kind::ShareGrantSet(it) => Command::ShareGrantSet {
                name: parse("a grant set's name", &it.name)?,
                owners: parse_all("an owner's name", &it.owners)?,
            },
            Kind::NoteRecords(it) => Command::NoteRecords(records_head::read_records_head(it)?),
            Kind::Approve(number) => Command::Approve(Revision(*number)),
            Kind::Decline(number) => Command::Decline(Revision(*number)),
            Kind::PutGateway(spec) => Command::PutGateway(gateway::read_gateway_spec(spec)?),
            Kind::RemoveGateway(name) => Command::RemoveGateway(parse("a gateway's name", name)?),
            Kind::PutConnection(it) => Command::PutConnection {
                connection: gateway::read_connection(it.spec.as_ref(), it.secret.as_ref())?.into(),
                replaces: it.replaces.map(Revision),
            },
            Kind::RemoveConnection(name) => {
                Command::RemoveConnection(parse("a connection's name", name)?)
            }
            Kind::PutBudget(it) => Command::PutBudget {
                key: budget::read_key(it.key.as_ref())?,
                limit: it.limit,
                reservation: it.reservation.map(budget::read_rule).transpose()?,
            },
            Kind::RemoveBudget(key) => Command::RemoveBudget(budget::read_key(Some(key))?),
            Kind::LeaseBudgets(it) => Command::LeaseBudgets(budget::read_reports(it)?),
            Kind::UpdateAccount(it) => Command::UpdateAccount(Box::new(account::read_update(it)?)),
            Kind::LogIn(it) => Command::LogIn(Box::new(person::read_log_in(it)?)),
            Kind::ConfirmPeople(it) => Command::ConfirmPeople(person::read_confirmations(it)?),
            Kind::HoldCall(it) => Command::HoldCall(Box::new(held_call::read_spec(it)?)),
            Kind::AnswerCall(it) => held_call::read_answer(it)?,
            Kind::ReportCall(it) => Command::ReportCall {
                number: Revision(it.number),
                holder: it.holder,
                status: held_call::read_status(it.status)?,
            },
            Kind::NotePeople(it) => Command::NotePeople(person::read_namings(it)?),
            Kind::ReleaseNames(it) => Command::ReleaseNames {
                identity_provider: parse("an identity provider's name", &it.platform)?,
                people: parse_all("a person's id", &it.people)?,
            },
            Kind::ExposeKey(number) => Command::ExposeKey(InstanceNumber(*number)),
            Kind::PutPool(it) => Command::PutPool(Box::new(pool::read_change(it)?)),
            Kind::RemovePool(it) => Command::RemovePool {
                name: parse("a pool's name", &it.name)?,
                compromised: it.compromised,
            },
            Kind::JoinPool(it) => Command::JoinPool(Box::new(pool::read_join(it)?)),
            Kind::ClaimCall(it) => Command::ClaimCall {
                number: Revision(it.number),
                holder: it.holder,
                release: it.release,
            },
            Kind::PutPrices(it) => Command::PutPrices(price::read_list(it)?),
            Kind::PutProviderPolicy(it) => Command::PutProviderPolicy {
                connection: parse("a connection's name", &it.connection)?,
                requires_grants: it.requires_grants,
            },
            Kind::PutRecording(it) => Command::PutRecording {
                connection: parse("a connection's name", &it.connection)?,
                recording: gateway::read_recording(it.recording),
            },
            Kind::NoteCalls(it) => Command::NoteCalls(records_head::read_call_log_head(it)?),
            Kind::PutRoutes(it) => Command::PutRoutes {
                connection: parse("a connection's name", &it.connection)?,
                routes: it.routes.clone(),
            },
        },
    )
}

const fn promotion(promotion: Promotion) -> pb::seat_node::Seat {
    match promotion {
        Promotion::Learner => pb::seat_node::Seat::Learner,
        Promotion::Voter => pb::seat_node::Seat::Voter,
        Promotion::Leader => pb::seat_node::Seat::Leader,
    }
}

const fn read_promotion(promotion: pb::seat_node::Seat) -> Result<Promotion, Undecodable> {
    match promotion {
        pb::seat_node::Seat::Learner => Ok(Promotion::Learner),
        pb::seat_node::Seat::Voter => Ok(Promotion::Voter),
        pb::seat_node::Seat::Leader => Ok(Promotion::Leader),
        pb::seat_node::Seat::Unspecified => Err(Undecodable::Unknown("a promotion")),
    }
}
