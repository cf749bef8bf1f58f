//! The subjects and details of a command, as the audit log shows and searches them.

use std::collections::BTreeSet;
use std::fmt;

use chancery_credential::KeyThumbprint;

use crate::AboutKind;
use crate::agent::AgentSpec;
use crate::budget::BudgetSubject;
use crate::command::Command;
use crate::command::details::Details;
use crate::held_call::CallAnswer;
use crate::node::issuance_log_head::RecordsHead;

impl Command {
    /// The subjects of the command: `everything`, or `kind:name` with an [`AboutKind`].
    #[must_use]
    pub fn about(&self) -> Vec<String> {
        let one = |kind: AboutKind, name: &dyn fmt::Display| vec![kind.subject(name)];
        match self {
            Self::RegisterAgent(spec) | Self::UpdateAgent { spec, .. } => {
                let agent = std::iter::once(AboutKind::Agent.subject(&spec.id));
                agent.chain(owners_and_sets(spec)).collect()
            }
            Self::RegisterAgents(specs) => {
                let agents = specs.iter().map(|spec| AboutKind::Agent.subject(&spec.id));
                // The agents of a fleet share a few owners and grant sets.
                let owners_and_sets: BTreeSet<String> =
                    specs.iter().flat_map(owners_and_sets).collect();
                agents.chain(owners_and_sets).collect()
            }
            Self::RemoveAgent(id) => one(AboutKind::Agent, id),
            Self::Suspend(subject) | Self::Resume(subject) | Self::RevokeTokens(subject) => {
                vec![subject.to_string()]
            }
            Self::RevokeToken { token, agent } => {
                let agent = agent.iter().map(|id| AboutKind::Agent.subject(id));
                std::iter::once(AboutKind::Token.subject(token))
                    .chain(agent)
                    .collect()
            }
            Self::AddOwner { name, .. } => one(AboutKind::Owner, name),
            Self::PutGrantSet { name, .. }
            | Self::RemoveGrantSet(name)
            | Self::ShareGrantSet { name, .. } => one(AboutKind::GrantSet, name),
            Self::SignIn(sign_in) => one(AboutKind::Operator, &sign_in.name),
            Self::AddOperator(spec) => one(AboutKind::Operator, &spec.name),
            Self::UpdateOperator(change) => one(AboutKind::Operator, &change.name),
            Self::UpdateService(change) => one(AboutKind::Service, &change.name),
            Self::RemoveOperator(name) => one(AboutKind::Operator, name),
            Self::AddService(spec) => one(AboutKind::Service, &spec.name),
            Self::RemoveService(name) => one(AboutKind::Service, name),
            Self::OpenSigningKey(request) => {
                vec![
                    AboutKind::Node.subject(request.node),
                    AboutKind::Epoch.subject(request.epoch),
                ]
            }
            Self::ReleaseSigningKey(number)
            | Self::RetireSigningKey(number)
            | Self::ExpireSigningKey(number)
            | Self::RevokeSigningKey(number) => one(AboutKind::SigningKey, number),
            Self::RevokeEpoch(number) => one(AboutKind::Epoch, number),
            Self::RevokeNode(number)
            | Self::RetireNode(number)
            | Self::RemoveNode { node: number, .. }
            | Self::PromoteNode { node: number, .. }
            | Self::ReadmitNode { node: number, .. }
            | Self::OfferIssuingCa { node: number, .. }
            | Self::NoteRecords(RecordsHead { node: number, .. }) => one(AboutKind::Node, number),
            Self::CertifyIssuingCas(certification) => {
                let nodes = certification.certificates.iter();
                nodes.map(|it| AboutKind::Node.subject(it.node)).collect()
            }
            Self::AdmitNode(spec) => one(AboutKind::Node, &spec.name),
            Self::PutPool(change) => one(AboutKind::Pool, &change.name),
            Self::RemovePool { name, .. } => one(AboutKind::Pool, name),
            Self::JoinPool(join) => one(AboutKind::Pool, &join.pool.name),
            Self::ThrottleAgent { agent, .. } => one(AboutKind::Agent, agent),
            Self::RaiseFinding(spec) => {
                let agent = spec.agent.iter();
                agent.map(|agent| AboutKind::Agent.subject(agent)).collect()
            }
            Self::CloseFinding { number, .. } => one(AboutKind::Finding, number),
            Self::Approve(number) | Self::Decline(number) => one(AboutKind::Pending, number),
            Self::AddEnrolment(spec) => {
                let person = spec.run.iter().flat_map(|run| &run.person).map(|it| &it.id);
                [&spec.agent].into_iter().chain(person).map(|id| AboutKind::Agent.subject(id)).collect()
            }
            Self::LogIn(log_in) => one(AboutKind::Agent, &log_in.person.id),
            Self::HoldCall(spec) => {
                let parties = spec.parties().map(|id| AboutKind::Agent.subject(id));
                parties.chain([AboutKind::Connection.subject(&spec.connection)]).collect()
            }
            Self::AnswerCall { number, .. }
            | Self::ClaimCall { number, .. }
            | Self::ReportCall { number, .. } => one(AboutKind::Call, number),
            Self::NotePeople(namings) => namings.iter().map(|it| AboutKind::Agent.subject(&it.name)).collect(),
            Self::ReleaseNames { identity_provider, people } => {
                let people = people.iter().map(|id| AboutKind::Agent.subject(id));
                [AboutKind::IdentityProvider.subject(identity_provider)].into_iter().chain(people).collect()
            }
            Self::EndInstance(number)
            | Self::ExposeKey(number)
            | Self::BeginRun {
                instance: number, ..
            } => vec![number.subject().to_string()],
            Self::PutAudience { audience, .. } | Self::RemoveAudience(audience) => {
                one(AboutKind::Audience, audience)
            }
            Self::PutIdentityProvider(spec) => one(AboutKind::IdentityProvider, &spec.name),
            Self::RemoveIdentityProvider(name) => one(AboutKind::IdentityProvider, name),
            Self::PutTrustDomain(spec) => one(AboutKind::TrustDomain, &spec.name),
            Self::RemoveTrustDomain(name) => one(AboutKind::TrustDomain, name),
            Self::RenewTrustBundle(renewal) => one(AboutKind::TrustDomain, &renewal.trust_domain),
            Self::PutGateway(spec) => one(AboutKind::Gateway, &spec.name),
            Self::RemoveGateway(name) => one(AboutKind::Gateway, name),
            Self::PutConnection { connection, .. } => one(AboutKind::Connection, &connection.spec.name),
            Self::NoteCalls(head) => one(AboutKind::Node, &head.node),
            Self::PutRecording { connection, .. } | Self::PutProviderPolicy { connection, .. } => one(AboutKind::Connection, connection),
            Self::PutRoutes { connection, .. } => one(AboutKind::Connection, connection),
            Self::UpdateAccount(update) => one(AboutKind::Connection, &update.connection),
            Self::RemoveConnection(name) => one(AboutKind::Connection, name),
            Self::PutBudget { key, .. } | Self::RemoveBudget(key) => {
                let connection = key.connection.name().map(|it| AboutKind::Connection.subject(it));
                let subject = Some(&key.subject).filter(|it| **it != BudgetSubject::EachPerson);
                subject.map(ToString::to_string).into_iter().chain(connection).collect()
            }
            Self::PutPrices(list) => one(AboutKind::Connection, &list.connection),
            Self::KeepPublicKey(spki) => vec![AboutKind::Key.subject(KeyThumbprint::of_spki(spki))],
            Self::Bootstrap(_)
            | Self::Tick
            | Self::OpenEpoch { .. }
            | Self::ExpireRegistrations
            | Self::RaiseGcHorizon(_)
            | Self::SetSettings(_)
            | Self::ForgetPrevious(_)
            | Self::CompareState { .. }
            | Self::RaiseVersion(_)
            | Self::LeaseBudgets(_)
            | Self::ConfirmPeople(_)
            // These commands concern only their sender, which the audit log records separately.
            | Self::SignOut
            | Self::Enrol { .. }
            | Self::EnrolByIdentityProvider(_)
            | Self::RenewInstances(_)
            | Self::ExpireInstances => Vec::new(),
        }
    }

    /// The command's parameters other than its subjects, as one line for the audit log, such as
    /// `roles=admin`.
    #[must_use]
    pub fn details(&self) -> String {
        self.described().text
    }

    /// The length of [`details`](Self::details) without quoting, which a limit of the state machine
    /// applies to.
    pub(crate) fn details_bytes(&self) -> usize {
        let Details { text, quoting } = self.described();
        text.len().saturating_sub(quoting)
    }

    fn described(&self) -> Details {
        let mut details = Details::default();
        match self {
            Self::RegisterAgent(spec) => spec.describe(&mut details),
            Self::RegisterAgents(specs) => {
                for spec in specs {
                    // `about` does not say which agent has which owners and grant sets.
                    details.field("agent", &spec.id);
                    details.owners_and_sets(spec);
                    spec.describe(&mut details);
                }
            }
            Self::UpdateAgent {
                spec, keep_tokens, ..
            } => {
                spec.describe(&mut details);
                details.flag("keep-held", *keep_tokens);
            }
            Self::PutGrantSet {
                grants,
                keep_tokens,
                ..
            } => {
                details.grants(grants);
                details.flag("keep-held", *keep_tokens);
            }
            Self::AddOwner { is_tenant, .. } => details.flag("tenant", *is_tenant),
            Self::AddOperator(spec) => spec.describe(&mut details),
            Self::AddService(spec) => spec.describe(&mut details),
            Self::UpdateOperator(change) => change.describe(&mut details),
            Self::UpdateService(change) => change.describe(&mut details),
            Self::OpenEpoch { emergency } => details.flag("emergency", *emergency),
            Self::OpenSigningKey(request) => {
                details.flag("lasting", request.persistent);
                details.flag("shared", request.shared);
            }
            Self::AdmitNode(spec) => spec.describe(&mut details),
            Self::PutPool(change) => change.describe(&mut details),
            Self::RemovePool { compromised, .. } => details.flag("compromised", *compromised),
            Self::JoinPool(join) => join.describe(&mut details),
            Self::ReadmitNode { peer_key, .. } => details.field("key", peer_key.thumbprint()),
            Self::PromoteNode { promotion, .. } => details.field("seat", promotion.as_str()),
            Self::RaiseGcHorizon(revision) => details.field("floor", revision),
            Self::SetSettings(change) => details.settings(change),
            Self::ForgetPrevious(since) => details.field("since", since),
            Self::CompareState { at, .. } => details.field("at", at),
            Self::RaiseVersion(number) => details.field("version", number),
            Self::AddEnrolment(spec) => {
                details.field("valid-s", spec.valid_ms / 1_000);
                details.field("lasts-s", spec.lifetime_ms / 1_000);
                if let Some(run) = &spec.run {
                    details.field(
                        "run",
                        if run.is_isolated {
                            "isolated"
                        } else {
                            "not-isolated"
                        },
                    );
                    run.person.iter().for_each(|it| it.describe(&mut details));
                }
            }
            Self::LogIn(log_in) => {
                log_in.person.describe(&mut details);
                details.field("key", log_in.key);
                details.field("lasts-s", log_in.lasts_ms / 1_000);
            }
            Self::HoldCall(spec) => spec.describe(&mut details),
            Self::ReportCall { status, .. } => details.field("status", status),
            Self::ReleaseNames { people, .. } => details.flag("everyone", people.is_empty()),
            Self::AnswerCall {
                answer: CallAnswer::Once,
                ..
            } => details.flag("once", true),
            Self::AnswerCall {
                answer: CallAnswer::For(lasts_ms),
                ..
            } => details.field("lasts-s", lasts_ms / 1_000),
            Self::Enrol { key, description } => {
                details.field("key", key);
                details.field("description", format_args!("{description:?}"));
            }
            Self::BeginRun { from, .. } => details.field("from", from),
            Self::RenewInstances(numbers) => details.field("instances", numbers.len()),
            Self::PutAudience {
                algorithm,
                status_list,
                agent,
                introspection,
                token_rules,
                audience: _,
            } => {
                if let Some(algorithm) = algorithm {
                    details.field("algorithm", algorithm);
                }
                if let Some(status_list) = status_list {
                    details.field("status-list", status_list);
                }
                if let Some(agent) = agent {
                    details.field("agent", agent.as_ref().map_or("none", |id| id.as_str()));
                }
                introspection.describe(&mut details);
                token_rules.describe(&mut details);
            }
            Self::PutIdentityProvider(spec) => spec.describe(&mut details),
            Self::EnrolByIdentityProvider(enrolment) => enrolment.describe(&mut details),
            Self::SignIn(sign_in) => sign_in.describe(&mut details),
            Self::ShareGrantSet { owners, .. } => {
                for owner in owners {
                    details.field("owner", owner);
                }
            }
            Self::OfferIssuingCa { key, .. } => details.field("key", key.thumbprint()),
            Self::PutTrustDomain(spec) => spec.describe(&mut details),
            Self::RenewTrustBundle(renewal) => renewal.describe(&mut details),
            Self::PutGateway(spec) => spec.describe(&mut details),
            Self::PutConnection {
                connection,
                replaces,
            } => {
                connection.describe(&mut details);
                if let Some(revision) = replaces {
                    details.field("replaces", revision);
                }
            }
            Self::PutBudget {
                key,
                limit,
                reservation,
            } => {
                details.field("budget", format_args!("{}/{}", key.unit, key.period));
                details.flag("each-person", key.subject == BudgetSubject::EachPerson);
                details.field("limit", key.unit.amount(*limit));
                if let Some(rule) = reservation {
                    details.field("reserve", rule);
                }
            }
            Self::UpdateAccount(update) => update.describe(&mut details),
            Self::PutPrices(list) => list.describe(&mut details),
            Self::PutRoutes { routes, .. } => {
                details.field("bytes", routes.len());
                details.field("sha256", super::details::hash_of(routes));
            }
            Self::RemoveBudget(key) => {
                details.field("budget", format_args!("{}/{}", key.unit, key.period));
                details.flag("each-person", key.subject == BudgetSubject::EachPerson);
            }
            Self::PutProviderPolicy {
                requires_grants, ..
            } => details.field("requires-grants", requires_grants),
            Self::PutRecording { recording, .. } => details.field("recording", recording),
            Self::NoteCalls(head) => {
                details.field("segment", head.segment);
                details.field("bytes", head.length);
            }
            Self::NoteRecords(head) => {
                details.field("segment", head.segment);
                details.field("bytes", head.length);
                details.field("records", head.records);
            }
            Self::RaiseFinding(spec) => {
                details.field("signal", &spec.signal);
                details.flag("alert", spec.is_alert);
                details.flag("hold", spec.hold);
                details.field("what", format_args!("{:?}", &*spec.what));
            }
            Self::CloseFinding { safe, .. } => details.flag("safe", *safe),
            Self::ThrottleAgent { slow, .. } => {
                details.field("tokens", slow.tokens);
                details.field("lasts-s", slow.lasts_ms / 1_000);
            }
            _ => {}
        }
        details
    }
}

/// The owners and the grant sets of an agent.
fn owners_and_sets(spec: &AgentSpec) -> impl Iterator<Item = String> {
    let owners = (spec.terms.owners.iter()).map(|name| AboutKind::Owner.subject(name));
    let sets = spec.terms.grant_sets.iter();
    owners.chain(sets.map(|name| AboutKind::GrantSet.subject(name)))
}
