//! The gains of a command: every way in which it widens what a subject can obtain, or who can act
//! as that subject. Suspensions (`bypass`), two-person approval (`sensitive`) and team limits (`team`)
//! all decide by this result, and approvers are shown it.
//!
//! Each function compares one record before and after the command, and never walks the members of
//! a grant set. Commands and records are destructured completely, so a new command or field does
//! not compile until it is classified here.

use std::fmt;
use std::sync::Arc;

use chancery_credential::{
    Audience, ConnectionName, Grant, GrantSetName, KeyThumbprint, OnwardRule, OwnerName,
    PrincipalName, SpiffeId, TrustDomain,
};

use crate::access::role::Role;
use crate::agent::{AgentSpec, AgentTerms, Limits, is_covered, unlimited_last};
use crate::audience::token_rules::TokenRules;
use crate::budget::{BudgetKey, ReservationRule};
use crate::command::Command;
use crate::command::details::hash_of;
use crate::command::stamped::Actor;
use crate::connection::Connection;
use crate::connection::gateway::GatewaySpec;
use crate::identity_provider::rule::ProviderRule;
use crate::identity_provider::{IdentityProviderSpec, ProviderEnrolment, ProviderKeySource};
use crate::instance::EnrolmentSpec;
use crate::introspection::Introspection;
use crate::node::NodeSpec;
use crate::pool::{PoolChange, SecretChange};
use crate::principal::keys::KeyChange;
use crate::principal::operator::{OperatorChange, OperatorSpec};
use crate::principal::service::{ServiceChange, ServiceSpec};
use crate::state::State;
use crate::trust_domain::{BundleProfile, TrustBundle, TrustDomainSpec};

/// What a command gives to one subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effect {
    /// The subject whose record the command changes.
    pub grantee: Grantee,
    /// The access that the subject gains. Empty if the command widens nothing.
    pub gains: Vec<Gain>,
}

/// A subject that can gain something.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Grantee {
    /// An agent.
    Agent {
        /// The agent's SPIFFE ID.
        id: SpiffeId,
        /// The agent's owners, grants and limits before the command; `None` for a new agent.
        before: Option<Arc<AgentTerms>>,
        /// The agent's owners, grants and limits after the command.
        after: Arc<AgentTerms>,
    },
    /// A grant set, and through it every agent and person that has the set.
    GrantSet(GrantSetName),
    /// A service.
    Service {
        /// The service's name.
        name: PrincipalName,
        /// The service's audiences after the command.
        audiences: Vec<Audience>,
    },
    /// An audience. A change to its settings can give more access to the holders of its tokens, or
    /// to the agent that may introspect those tokens.
    Audience(Audience),
    /// An operator.
    Operator(PrincipalName),
    /// An identity provider.
    IdentityProvider(PrincipalName),
    /// A federated trust domain.
    TrustDomain(TrustDomain),
    /// A gateway, which receives the sealed secrets of all connections.
    Gateway(PrincipalName),
    /// A connection, and through it every agent and person that has a grant for it.
    Connection(ConnectionName),
    /// The subject of a budget, at the budget's connection.
    Budget(BudgetKey),
    /// Everyone who has a money budget that covers this connection.
    Prices(ConnectionName),
    /// A node, by its name or number. A node is trusted to say who called it.
    Node(String),
    /// A replica pool. Anyone who has the pool's secret, and a machine in one of the pool's allowed
    /// networks, can run a node.
    Pool(PrincipalName),
    /// The cluster's settings or its workload root.
    Cluster,
}

/// One way in which a command widens a subject's access.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Gain {
    /// The subject is new.
    Registration,
    /// A grant that no single previous grant of the same record covers.
    Grant(Grant),
    /// Membership of a grant set.
    GrantSet(GrantSetName),
    /// A higher rate of mints per second; 0: unlimited.
    Rate(u32),
    /// An agent that acted only for people may also act without one.
    WithoutPerson,
    /// An agent may act for every tenant.
    AnyTenant,
    /// The agent that serves an audience may call another audience on behalf of its callers.
    Onward(OnwardRule),
    /// A later expiry, in seconds since the Unix epoch; 0: never.
    Expiry(u64),
    /// A key that can act as the subject.
    Key(KeyThumbprint),
    /// An enrolment secret, whose holder can act as the agent.
    EnrolmentSecret,
    /// An owner: an agent's new owner, a team that may use a grant set, or one whose agents an
    /// operator may manage.
    Owner(OwnerName),
    /// The agent leaves an owner, so suspending that owner no longer covers it.
    LeavesOwner(OwnerName),
    /// The agent leaves a grant set, so suspending that set no longer covers it.
    LeavesGrantSet(GrantSetName),
    /// An operator's role.
    Role(Role),
    /// An operator is no longer limited to some owners.
    AllOwners,
    /// An audience whose tokens a service may verify and redeem.
    Audience(Audience),
    /// An identity provider rule that is new or changed, or that may now match other tokens.
    Rule(ProviderRule),
    /// A new value of a setting, or of something that the cluster trusts: an issuer, keys, a root.
    Setting {
        /// The name of the setting.
        name: &'static str,
        /// Its value, or the SHA-256 hash of a long one.
        value: String,
    },
}

impl State {
    /// What `command`, sent by `actor`, would give to whom in this state. It does not check
    /// whether the command is valid or allowed.
    #[must_use]
    #[deny(clippy::wildcard_enum_match_arm)]
    pub fn gains(&self, actor: &Actor, command: &Command) -> Vec<Effect> {
        let one = |grantee, gains| Some(Effect { grantee, gains });
        let effect = match command {
            Command::RegisterAgent(spec) => Some(self.on_agent(None, spec)),
            Command::RegisterAgents(specs) => {
                return (specs.iter().map(|spec| self.on_agent(None, spec))).collect();
            }
            // `keep_tokens` is not a gain: existing tokens allow no more than before.
            Command::UpdateAgent {
                spec,
                keep_tokens: _,
                changed_at: _,
            } => {
                let before = self.agent(&spec.id).map(|record| &record.spec);
                Some(self.on_agent(before, spec))
            }
            Command::AddEnrolment(EnrolmentSpec {
                agent,
                secret: _,
                valid_ms: _,
                lifetime_ms: _,
                run: _,
            }) => self.new_holder(agent, Gain::EnrolmentSecret),
            Command::Enrol {
                key,
                description: _,
            } => match actor {
                Actor::Agent(id) => self.new_holder(id, Gain::Key(*key)),
                Actor::Operator(_) | Actor::Service(_) | Actor::Node(_) | Actor::Bootstrap | Actor::IdentityProvider(_) | Actor::Person(_) => None,
            },
            Command::EnrolByIdentityProvider(enrolment) => self.of_enrolment(actor, enrolment),
            Command::PutGrantSet {
                name,
                grants,
                keep_tokens: _,
            } => {
                let before = self.grant_set(name).map_or(&[][..], |set| &set.grants);
                let gains = new_grants(before, grants, self).collect();
                one(Grantee::GrantSet(name.clone()), gains)
            }
            Command::ShareGrantSet { name, owners } => {
                let before = self.grant_set(name).map_or(&[][..], |set| &set.shared_with);
                let gains = added(before, owners).map(Gain::Owner).collect();
                one(Grantee::GrantSet(name.clone()), gains)
            }
            Command::AddService(spec) => Some(of_new_service(spec, self.version())),
            Command::UpdateService(change) => self.of_service_change(change),
            Command::PutAudience { audience, agent, introspection, token_rules, algorithm: _, status_list: _ } => {
                let agent = agent.as_ref().and_then(Option::as_ref);
                self.of_audience(audience, agent, *introspection, token_rules)
            }
            // Removing an audience resets its tokens' lifetime to the cluster's default, so treat
            // it as a change of that setting.
            Command::RemoveAudience(audience) => {
                let rules = TokenRules { ttl_s: Some(0), ..TokenRules::default() };
                self.of_audience(audience, None, Introspection::default(), &rules)
            }
            // Adding a tenant counts as a gain of access, because identity providers can then
            // assign people to that tenant, and custom claims in tokens can contain its name.
            Command::AddOwner { name, is_tenant: true, description: _ } => {
                one(Grantee::Cluster, vec![setting("tenant", name)])
            }
            Command::AddOperator(spec) => Some(of_new_operator(spec)),
            Command::UpdateOperator(change) => self.of_operator_change(change),
            Command::PutIdentityProvider(spec) => Some(self.of_identity_provider(spec)),
            // After a person's name is released, another identity provider account can take the
            // name, and with it the person's budgets and log records. So a release counts as a gain
            // of access.
            Command::ReleaseNames { identity_provider, people } => {
                let names = people.iter().map(|id| setting("released-name", id));
                let all = people.is_empty().then(|| setting("released-names", "all"));
                one(Grantee::IdentityProvider(identity_provider.clone()), names.chain(all).collect())
            }
            Command::PutTrustDomain(spec) => Some(of_trust_domain(spec)),
            Command::PutGateway(spec) => Some(self.of_gateway(spec)),
            Command::PutConnection {
                connection,
                replaces,
            } => Some(self.of_connection(connection, replaces.is_none())),
            // Any edit can widen a grant, so approvers see the whole file.
            Command::PutRoutes { connection, routes } => {
                let text = if routes.is_empty() { "none" } else { routes.as_str() };
                let gains = vec![setting("routes-sha256", hash_of(routes)), setting("routes", text)];
                one(Grantee::Connection(connection.clone()), gains)
            }
            // Recording less hides what agents do, and recording more discloses it to operators.
            Command::PutRecording { connection, recording } => {
                let gains = vec![setting("recording", recording)];
                one(Grantee::Connection(connection.clone()), gains)
            }
            Command::PutProviderPolicy { connection, requires_grants } => {
                let is_lifted = !requires_grants && self.requires_provider_grants(connection);
                let gains = vec![setting("provider-operations", "recorded only")];
                one(Grantee::Connection(connection.clone()), gains).filter(|_| is_lifted)
            }
            Command::PutBudget { key, limit, reservation } => Some(self.of_budget(key, Some(*limit), *reservation)),
            Command::RemoveBudget(key) => Some(self.of_budget(key, None, None)),
            Command::PutPrices(list) => {
                let reductions = list.reductions(self.prices(&list.connection).map(|it| &**it));
                Some(Effect {
                    grantee: Grantee::Prices(list.connection.clone()),
                    gains: reductions.iter().map(|it| setting("price", it)).collect(),
                })
            }
            Command::AdmitNode(NodeSpec {
                name,
                peer_key,
                api_address: _,
                peer_address: _,
                check_only: _,
            }) => {
                let gains = vec![Gain::Registration, Gain::Key(peer_key.thumbprint())];
                one(Grantee::Node(name.clone()), gains)
            }
            Command::ReadmitNode { node, peer_key } => {
                let gains = vec![Gain::Key(peer_key.thumbprint())];
                one(Grantee::Node(node.to_string()), gains)
            }
            Command::PutPool(change) => self.of_pool(change),
Command::CertifyIssuingCas(certification) => {
                let root = &certification.root;
                let replaced = self.workload_root().filter(|it| it.certificate != *root);
                let hash = KeyThumbprint::of_spki(root);
                replaced.and(one(Grantee::Cluster, vec![setting("workload-root", hash)]))
            }
            Command::SetSettings(change) => {
                let entries = change.entries().into_iter();
                let gains = entries.map(|(name, values)| setting(name, values.join(" ")));
                one(Grantee::Cluster, gains.collect())
            }
            // These restore earlier access. `bypass` and the permission table decide who may send
            // them.
            Command::Resume(_)
            | Command::CloseFinding { number: _, safe: _ }
            // These only continue access that a rule or a secret already allowed.
            | Command::SignIn(_)
            | Command::LogIn(_)
            | Command::ConfirmPeople(_)
            | Command::HoldCall(_)
            | Command::AnswerCall { .. }
            | Command::ClaimCall { .. }
            | Command::ReportCall { .. }
            | Command::NotePeople(_)
            | Command::JoinPool(_)
            | Command::RenewInstances(_)
            | Command::LeaseBudgets(_)
            | Command::UpdateAccount(_)
            | Command::BeginRun { .. }
            // An approval has no gains of its own. Those of the pending command apply.
            | Command::Approve(_)
            // Nobody new can act, and nothing new can be obtained.
            | Command::AddOwner { name: _, is_tenant: false, description: _ }
            | Command::KeepPublicKey(_)
            | Command::PromoteNode { node: _, promotion: _ }
            | Command::OpenEpoch { emergency: _ }
            | Command::RaiseVersion(_)
            // These only remove access.
            | Command::Suspend(_)
            | Command::RevokeTokens(_)
            | Command::RevokeToken { .. }
            | Command::RevokeSigningKey(_)
            | Command::RevokeEpoch(_)
            | Command::RevokeNode(_)
            | Command::RetireNode(_)
            | Command::RemoveNode { .. }
            | Command::RemovePool { .. }
            | Command::RemoveAgent(_)
            | Command::RemoveGrantSet(_)
            | Command::RemoveOperator(_)
            | Command::RemoveService(_)
            | Command::RemoveIdentityProvider(_)
            | Command::RemoveTrustDomain(_)
            | Command::RemoveGateway(_)
            | Command::RemoveConnection(_)
            | Command::EndInstance(_)
            | Command::ExposeKey(_)
            | Command::ThrottleAgent { .. }
            | Command::Decline(_)
            | Command::SignOut
            // Sent by nodes, or to create the cluster.
            | Command::Bootstrap(_)
            | Command::Tick
            | Command::OpenSigningKey(_)
            | Command::ReleaseSigningKey(_)
            | Command::RetireSigningKey(_)
            | Command::ExpireSigningKey(_)
            | Command::ExpireRegistrations
            | Command::ExpireInstances
            | Command::RaiseGcHorizon(_)
            | Command::ForgetPrevious(_)
            | Command::CompareState { .. }
            | Command::OfferIssuingCa { .. }
            | Command::RenewTrustBundle(_)
            | Command::NoteRecords(_)
            | Command::NoteCalls(_)
            | Command::RaiseFinding(_) => None,
        };
        effect.into_iter().collect()
    }

    /// The effect of a new key or secret that can act as an agent, whose registration is unchanged.
    fn new_holder(&self, id: &SpiffeId, gain: Gain) -> Option<Effect> {
        let agent = &self.agent(id)?.spec;
        let mut effect = self.on_agent(Some(agent), agent);
        effect.gains.push(gain);
        Some(effect)
    }

    fn of_enrolment(&self, actor: &Actor, enrolment: &ProviderEnrolment) -> Option<Effect> {
        let ProviderEnrolment {
            claims,
            key,
            identity_provider_changed_at: _,
            valid_ms: _,
            description: _,
        } = enrolment;
        let Actor::IdentityProvider(name) = actor else {
            return None;
        };
        let rule = self.identity_provider(name)?.spec.rule_for(claims)?;
        let id = rule.agent_of(claims).ok()?;
        self.new_holder(&id, Gain::Key(*key)).or_else(|| {
            let template = &self.agent(rule.like.as_ref()?)?.spec;
            let copy = AgentSpec {
                id,
                keys: [*key].into(),
                ..template.clone()
            };
            Some(self.on_agent(None, &copy))
        })
    }

    fn of_service_change(&self, change: &ServiceChange) -> Option<Effect> {
        let ServiceChange {
            name,
            audiences,
            keys,
            introspection,
        } = change;
        let previous = self.service(name)?;
        let before = &previous.audiences;
        let audiences = audiences.as_ref().unwrap_or(before).clone();
        let mut gains = Vec::from_iter(added(before, &audiences).map(Gain::Audience));
        // If the service gains an audience, also list all of its introspection settings that are
        // looser than the defaults. The approver must see them, because they will apply to the new
        // audience.
        let after = introspection.applied_to(previous.introspection);
        let assumed = Introspection::assumed(self.version(), true);
        let lax = loosened(after, Introspection::default(), assumed);
        let lax = Vec::from_iter(lax.filter(|_| !gains.is_empty()));
        gains.extend(new_keys(keys));
        let loosened = loosened(*introspection, previous.introspection, assumed);
        gains.extend(loosened.filter(|gain| !lax.contains(gain)));
        gains.extend(lax);
        let name = name.clone();
        let grantee = Grantee::Service { name, audiences };
        Some(Effect { grantee, gains })
    }

    fn of_audience(
        &self,
        audience: &Audience,
        agent: Option<&SpiffeId>,
        introspection: Introspection,
        rules: &TokenRules,
    ) -> Option<Effect> {
        let previous = self.audience(audience);
        let named = previous.and_then(|record| self.agent_of_audience(record));
        let agent = agent.filter(|id| Some(*id) != named);
        let mut gains = Vec::from_iter(agent.map(|id| setting("agent", id)));
        let declared = previous
            .map(|record| record.introspection)
            .unwrap_or_default();
        let assumed = Introspection::assumed(self.version(), false);
        gains.extend(loosened(introspection, declared, assumed));
        let current = previous
            .map(|it| it.token_rules.clone())
            .unwrap_or_default();
        let TokenRules {
            claims: _,
            onward,
            ttl_s,
        } = rules;
        gains.extend(rules.new_claims(&current).map(|it| setting("claim", it)));
        // An onward rule lets the audience's agent call another audience for its callers. If this
        // command assigns a different agent to the audience, that agent gains access through the
        // existing rules too. So count every rule as new in that case.
        let known = if agent.is_some() {
            &[]
        } else {
            current.onward()
        };
        gains.extend(added(known, onward.as_deref().unwrap_or(current.onward())).map(Gain::Onward));
        let ttl_s = ttl_s.filter(|it| *it != current.ttl_s.unwrap_or_default());
        gains.extend(ttl_s.map(|it| setting("ttl-s", it)));
        let grantee = Grantee::Audience(audience.clone());
        (!gains.is_empty()).then_some(Effect { grantee, gains })
    }

    fn of_operator_change(&self, change: &OperatorChange) -> Option<Effect> {
        let OperatorChange {
            name,
            roles,
            keys,
            expires_at,
            owners,
        } = change;
        let before = self.operator(name)?;
        let roles = roles.iter().flat_map(|roles| roles.iter());
        let roles = roles.filter(|role| !before.roles.contains(*role));
        let mut gains: Vec<_> = roles.map(Gain::Role).chain(new_keys(keys)).collect();
        gains.extend(expires_at.and_then(|at| later_expiry(before.expires_at, at)));
        match owners.as_deref().filter(|_| !before.owners.is_empty()) {
            Some([]) => gains.push(Gain::AllOwners),
            Some(owners) => gains.extend(added(&before.owners, owners).map(Gain::Owner)),
            None => {}
        }
        let grantee = Grantee::Operator(name.clone());
        Some(Effect { grantee, gains })
    }

    fn of_identity_provider(&self, spec: &IdentityProviderSpec) -> Effect {
        let before = self
            .identity_provider(&spec.name)
            .map(|record| &record.spec);
        let trusted = before.map_or_else(|| people_settings("", ""), trust_in);
        let mut gains: Vec<_> = added(&trusted, &trust_in(spec)).collect();
        // The first rule that matches decides, so a change affects every rule after it.
        let rules_before = before.filter(|_| gains.is_empty());
        let rules_before = rules_before.map_or(&[][..], |before| &before.rules);
        let unchanged = (spec.rules.iter().zip(rules_before)).take_while(|(new, old)| new == old);
        let changed = spec.rules.iter().skip(unchanged.count());
        gains.extend(changed.cloned().map(Gain::Rule));
        let grantee = Grantee::IdentityProvider(spec.name.clone());
        Effect { grantee, gains }
    }

    fn of_pool(&self, change: &PoolChange) -> Option<Effect> {
        let PoolChange {
            name,
            create,
            max_size,
            networks,
            secret,
            remove_after_s: _,
        } = change;
        let before = self.pool(name);
        let mut gains = Vec::from_iter(create.then_some(Gain::Registration));
        let larger = max_size.filter(|size| before.is_none_or(|pool| *size > pool.max_size));
        gains.extend(larger.map(|size| setting("max-size", size)));
        let known = before.map_or(&[][..], |pool| &pool.networks);
        let wider =
            (networks.iter().flatten()).filter(|new| !known.iter().any(|old| old.contains(*new)));
        gains.extend(wider.map(|network| setting("network", network)));
        if let Some(SecretChange::Add(secret)) = secret {
            gains.push(Gain::Key(secret.key));
        }
        let grantee = Grantee::Pool(name.clone());
        (!gains.is_empty()).then_some(Effect { grantee, gains })
    }

    fn of_gateway(&self, spec: &GatewaySpec) -> Effect {
        let GatewaySpec {
            name,
            keys,
            addresses,
        } = spec;
        let before = self.gateway(name);
        let mut gains = Vec::from_iter(before.is_none().then_some(Gain::Registration));
        gains.extend(added(before.map_or(&[][..], |gateway| &gateway.keys), keys).map(Gain::Key));
        let addresses = added(
            before.map_or(&[][..], |gateway| gateway.addresses()),
            addresses,
        );
        gains.extend(addresses.map(|address| setting("address", address)));
        let grantee = Grantee::Gateway(name.clone());
        Effect { grantee, gains }
    }

    /// The effect of creating or replacing a connection. Every field counts as a gain, because a
    /// node cannot compare sealed secrets.
    fn of_connection(&self, connection: &Connection, is_new: bool) -> Effect {
        let Connection { spec, secret } = connection;
        let mut gains = Vec::from_iter(is_new.then_some(Gain::Registration));
        // Show approvers how many records already have a grant for this connection.
        let holders = self.tables.connection_holders.get(spec.name.as_str());
        gains.extend(holders.map(|count| setting("agents-and-grant-sets-with-access", count)));
        gains.extend(spec.upstreams.iter().map(|it| setting("upstream", it)));
        gains.extend(spec.options().map(|(name, value)| setting(name, value)));
        if connection.has_account() {
            let effect = match secret {
                Some(secret) if secret.is_key_change() => "reseal",
                Some(_) => "sign-in",
                None => "no-tokens",
            };
            gains.push(setting("account", effect));
        }
        if let Some(secret) = secret {
            gains.push(setting("sealing-key", &secret.key_id));
            let hash = KeyThumbprint::from_bytes(secret.ciphertext_sha256());
            gains.push(setting("ciphertext-sha256", hash));
        }
        let grantee = Grantee::Connection(spec.name.clone());
        Effect { grantee, gains }
    }

    /// The effect of setting a budget's limit, or of removing the budget if `limit` is `None`. Only
    /// raising or removing an existing limit is a gain. A person's own budget replaces the default.
    pub(crate) fn of_budget(
        &self,
        key: &BudgetKey,
        limit: Option<u64>,
        reservation: Option<ReservationRule>,
    ) -> Effect {
        let current = self.budget(key).or_else(|| self.default_for(key));
        let before = current.map(|budget| budget.ledger.limit);
        let raised = before.filter(|before| limit.is_none_or(|limit| limit > *before));
        let gain = raised.map(|before| {
            let after = limit.map_or_else(|| "unlimited".to_owned(), |it| key.unit.amount(it));
            let before = key.unit.amount(before);
            setting("budget", format_args!("{after} {key} (was {before})"))
        });
        // Under either of the other rules, some calls can overspend more than before.
        let loosened = current.and_then(|budget| {
            let before = budget.ledger.reservation;
            let after =
                reservation.filter(|it| ![before, ReservationRule::WorstCase].contains(it))?;
            Some(setting(
                "budget",
                format_args!("{after} reservations for {key} (was {before})"),
            ))
        });
        Effect {
            grantee: Grantee::Budget(key.clone()),
            gains: gain.into_iter().chain(loosened).collect(),
        }
    }

    /// The effect of replacing an agent's registration `before` with `after`.
    pub(crate) fn on_agent(&self, before: Option<&AgentSpec>, after: &AgentSpec) -> Effect {
        let AgentSpec {
            id,
            keys,
            terms,
            expires_at,
            description: _,
        } = after;
        let AgentTerms {
            owners,
            grants,
            grant_sets,
            limits:
                Limits {
                    rate,
                    people_only,
                    any_tenant,
                },
        } = &**terms;
        let nothing = AgentTerms::default();
        let old = before.map_or(&nothing, |before| &before.terms);
        let old_keys = before.map_or(&[][..], |before| &before.keys);

        let mut gains = Vec::from_iter(before.is_none().then_some(Gain::Registration));
        gains.extend(new_grants(&old.grants, grants, self));
        gains.extend(added(&old.grant_sets, grant_sets).map(Gain::GrantSet));
        gains.extend(added(old_keys, keys).map(Gain::Key));
        gains.extend(added(&old.owners, owners).map(Gain::Owner));
        gains.extend(added(owners, &old.owners).map(Gain::LeavesOwner));
        gains.extend(added(grant_sets, &old.grant_sets).map(Gain::LeavesGrantSet));
        gains.extend((*any_tenant && !old.limits.any_tenant).then_some(Gain::AnyTenant));
        if let Some(before) = before {
            if unlimited_last((*rate).into()) > unlimited_last(old.limits.rate.into()) {
                gains.push(Gain::Rate(*rate));
            }
            gains.extend((old.limits.people_only && !people_only).then_some(Gain::WithoutPerson));
            gains.extend(later_expiry(before.expires_at, *expires_at));
        }
        let grantee = Grantee::Agent {
            id: id.clone(),
            before: before.map(|before| Arc::clone(&before.terms)),
            after: Arc::clone(terms),
        };
        Effect { grantee, gains }
    }
}

fn of_new_service(spec: &ServiceSpec, version: u32) -> Effect {
    let ServiceSpec {
        name,
        audiences,
        keys,
        introspection,
    } = spec;
    let mut gains = vec![Gain::Registration];
    gains.extend(loosened(
        *introspection,
        Introspection::default(),
        Introspection::assumed(version, true),
    ));
    gains.extend(audiences.iter().cloned().map(Gain::Audience));
    gains.extend(keys.iter().copied().map(Gain::Key));
    let (name, audiences) = (name.clone(), audiences.clone());
    let grantee = Grantee::Service { name, audiences };
    Effect { grantee, gains }
}

fn of_new_operator(spec: &OperatorSpec) -> Effect {
    let OperatorSpec {
        name,
        roles,
        keys,
        expires_at,
        owners,
    } = spec;
    let mut gains = vec![Gain::Registration];
    gains.extend(roles.iter().map(Gain::Role));
    gains.extend(keys.iter().copied().map(Gain::Key));
    gains.push(Gain::Expiry(*expires_at));
    gains.extend(owners.is_empty().then_some(Gain::AllOwners));
    gains.extend(owners.iter().cloned().map(Gain::Owner));
    let grantee = Grantee::Operator(name.clone());
    Effect { grantee, gains }
}

fn of_trust_domain(spec: &TrustDomainSpec) -> Effect {
    let TrustDomainSpec {
        name,
        bundle_url,
        profile,
        bundle,
    } = spec;
    let server = match profile {
        BundleProfile::Web { roots } => trusted_roots(roots),
        BundleProfile::Spiffe { endpoint } => setting("endpoint-id", endpoint),
    };
    let mut gains = vec![setting("bundle-url", bundle_url), server];
    if let Some(TrustBundle {
        x509_authorities,
        jwt_authorities,
    }) = bundle
    {
        let hashes = x509_authorities
            .iter()
            .map(|der| KeyThumbprint::of_spki(der));
        gains.extend(hashes.map(|hash| setting("x509-authority", hash)));
        gains.push(setting("jwt-authorities", hash_of(jwt_authorities)));
    }
    let grantee = Grantee::TrustDomain(name.clone());
    Effect { grantee, gains }
}

/// Lists the settings that decide whether an identity provider's tokens are trusted, and which
/// tenant and account they map to. Each is returned as a `Gain`, because changing it can widen
/// access.
fn trust_in(spec: &IdentityProviderSpec) -> Vec<Gain> {
    let IdentityProviderSpec {
        issuer,
        audience,
        keys,
        review_url,
        tenant,
        account_claim,
        name: _,
        rules: _,
    } = spec;
    let or = |text: &str, default: &str| if text.is_empty() { default } else { text }.to_owned();
    let mut trusted = vec![setting("issuer", issuer), setting("audience", audience)];
    match keys {
        ProviderKeySource::Given(jwks) => trusted.push(setting("jwks", hash_of(jwks))),
        ProviderKeySource::Fetched { url, roots } => {
            trusted.push(setting("jwks-url", or(url, "from discovery")));
            trusted.push(trusted_roots(roots));
        }
    }
    trusted.push(setting("token-review", or(review_url, "none")));
    trusted.extend(people_settings(tenant, account_claim));
    trusted
}

/// Returns the provider's `tenant` and `account-claim` settings as gains of access. An empty value
/// is included, because clearing either setting also changes which tenant or account a person maps
/// to.
fn people_settings(tenant: &str, account_claim: &str) -> Vec<Gain> {
    let shown = |(name, value): (_, &str)| {
        setting(name, if value.is_empty() { "(not set)" } else { value })
    };
    [("tenant", tenant), ("account-claim", account_claim)]
        .map(shown)
        .into()
}

fn trusted_roots(pem: &str) -> Gain {
    match pem.is_empty() {
        true => setting("roots", "the system's"),
        false => setting("roots", hash_of(pem)),
    }
}

fn setting(name: &'static str, value: impl fmt::Display) -> Gain {
    let value = value.to_string();
    Gain::Setting { name, value }
}

fn added<'a, T: Clone + PartialEq>(before: &'a [T], after: &'a [T]) -> impl Iterator<Item = T> {
    after.iter().filter(|it| !before.contains(it)).cloned()
}

fn new_grants(before: &[Grant], after: &[Grant], state: &State) -> impl Iterator<Item = Gain> {
    let is_new = move |grant: &&Grant| !is_covered(grant, before, state);
    after.iter().filter(is_new).cloned().map(Gain::Grant)
}

fn new_keys(change: &KeyChange) -> impl Iterator<Item = Gain> {
    let KeyChange { added, removed: _ } = change;
    added.iter().copied().map(Gain::Key)
}

/// Returns a `Gain` for each change that makes the introspection settings less strict. Such a
/// change lets a service accept more tokens or calls, or keeps its calls out of the call log.
fn loosened(
    change: Introspection,
    previous: Introspection,
    assumed: Introspection,
) -> impl Iterator<Item = Gain> {
    let settings = change.loosened(previous, assumed).into_iter();
    settings.map(|(name, value)| Gain::Setting { name, value })
}

fn later_expiry(before: u64, after: u64) -> Option<Gain> {
    (unlimited_last(after) > unlimited_last(before)).then_some(Gain::Expiry(after))
}

/// As in [`Command::about`]: `agent:<SPIFFE ID>`, `grant-set:<name>`, `cluster`.
impl fmt::Display for Grantee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Agent { id, .. } => write!(f, "agent:{id}"),
            Self::GrantSet(name) => write!(f, "grant-set:{name}"),
            Self::Service { name, .. } => write!(f, "service:{name}"),
            Self::Audience(audience) => write!(f, "audience:{audience}"),
            Self::Operator(name) => write!(f, "operator:{name}"),
            Self::IdentityProvider(name) => write!(f, "platform:{name}"),
            Self::TrustDomain(name) => write!(f, "trust-domain:{name}"),
            Self::Gateway(name) => write!(f, "gateway:{name}"),
            Self::Connection(name) | Self::Prices(name) => write!(f, "connection:{name}"),
            Self::Budget(key) => write!(f, "{}", key.subject),
            Self::Node(name) => write!(f, "node:{name}"),
            Self::Pool(name) => write!(f, "pool:{name}"),
            Self::Cluster => f.write_str("cluster"),
        }
    }
}
