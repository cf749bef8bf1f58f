//! Parses the commands of a transcript, and formats their events.

use chancery_authority::{
    AgentSpec, Answer, Command, Event, GatewaySpec, OperatorSpec, Promotion, Rejection, Role,
    Roles, ServiceSpec, SettingsChange,
};
use chancery_credential::{
    EpochNumber, NodeNumber, Revision, SigningKeyNumber, Subject, UnverifiedToken,
};
use chancery_revocation::Change;

use super::{Narrator, Words};
use crate::support::{
    self, agent_id, budget, gateway, grant, node_spec, owner, peer_key, principal, set, signing_key,
};

impl Narrator {
    pub(super) fn command(&mut self, words: &Words<'_>) -> Vec<String> {
        let command = self.understood(words);
        let (actor, key) = support::World::actor(words.first());
        let key = words.value("key").map(|name| self.key(name)).or(key);
        let mut stamped = self.world.stamped(actor, key, command);
        if let Some(via) = words.value("via") {
            stamped.meta.via = NodeNumber(via.parse().unwrap());
        }
        let outcome = self.world.apply(stamped);
        if let Ok(events) = &outcome
            && let Answer::SigningKey(number) = support::answer(events)
        {
            let signing = signing_key(words.number("key-number"));
            self.world.consumers.signers.insert(number, signing);
        }
        self.consequences(&outcome)
    }

    fn understood(&mut self, words: &Words<'_>) -> Command {
        let number = || words.word(2).parse::<u64>().unwrap();
        let issuer = || SigningKeyNumber(words.word(2).parse().unwrap());
        match words.word(1) {
            "tick" => Command::Tick,
            "owner" => Command::AddOwner {
                name: owner(words.word(2)),
                description: String::new(),
                is_tenant: false,
            },
            "set" => Command::PutGrantSet {
                name: set(words.word(2)),
                grants: words.list("grants").into_iter().map(grant).collect(),
                keep_tokens: words.flag("keep"),
            },
            "remove-set" => Command::RemoveGrantSet(set(words.word(2))),
            "register" => Command::RegisterAgent(self.agent(words)),
            "register-fleet" => Command::RegisterAgents(self.fleet(words)),
            "update" => Command::UpdateAgent {
                spec: self.agent(words),
                keep_tokens: words.flag("keep"),
                changed_at: None,
            },
            "remove" => Command::RemoveAgent(agent_id(words.word(2))),
            "suspend" => Command::Suspend(subject(words.word(2))),
            "resume" => Command::Resume(subject(words.word(2))),
            "revoke-held" => Command::RevokeTokens(subject(words.word(2))),
            "revoke-token" => self.revoke_token(words),
            "operator" => Command::AddOperator(self.operator(words)),
            "remove-operator" => Command::RemoveOperator(principal(words.word(2))),
            "service" => Command::AddService(ServiceSpec {
                name: principal(words.word(2)),
                audiences: words
                    .list("audiences")
                    .iter()
                    .map(|name| name.parse().unwrap())
                    .collect(),
                keys: words
                    .list("keys")
                    .into_iter()
                    .map(|name| self.key(name))
                    .collect(),
                introspection: Default::default(),
            }),
            "remove-service" => Command::RemoveService(principal(words.word(2))),
            "gateway" => Command::PutGateway(GatewaySpec {
                keys: (words.list("keys").into_iter())
                    .map(|name| self.key(name))
                    .collect(),
                ..gateway::gateway_spec(words.word(2))
            }),
            "remove-gateway" => Command::RemoveGateway(principal(words.word(2))),
            "connection" => {
                let replaces = words
                    .value("replaces")
                    .map(|it| Revision(it.parse().unwrap()));
                gateway::put(gateway::connection(words.word(2)), replaces)
            }
            "remove-connection" => gateway::remove(words.word(2)),
            "budget" => budget::put(words.word(2), words.word(3), words.number("limit")),
            "remove-budget" => budget::remove(words.word(2), words.word(3)),
            "epoch" => Command::OpenEpoch {
                emergency: words.flag("emergency"),
            },
            "open-issuer" => self.open_signing_key(words),
            "retire-issuer" => Command::RetireSigningKey(issuer()),
            "expire-issuer" => Command::ExpireSigningKey(issuer()),
            "revoke-issuer" => Command::RevokeSigningKey(issuer()),
            "revoke-epoch" => Command::RevokeEpoch(EpochNumber(number())),
            "revoke-node" => Command::RevokeNode(NodeNumber(number())),
            "seat-node" => Command::PromoteNode {
                node: NodeNumber(number()),
                promotion: match words.word(3) {
                    "learner" => Promotion::Learner,
                    "voter" => Promotion::Voter,
                    "leader" => Promotion::Leader,
                    other => panic!("no seat {other}"),
                },
            },
            "remove-node" => Command::RemoveNode {
                node: NodeNumber(number()),
                key: peer_key(words.number("peer-key")).public().thumbprint(),
            },
            "retire-node" => Command::RetireNode(NodeNumber(number())),
            "readmit-node" => Command::ReadmitNode {
                node: NodeNumber(number()),
                peer_key: peer_key(words.number("peer-key")).public().clone(),
            },
            "admit-node" => Command::AdmitNode(node_spec(number())),
            "expire-registrations" => Command::ExpireRegistrations,
            "floor" => Command::RaiseGcHorizon(Revision(number())),
            "ttl-cap" => Command::SetSettings(SettingsChange {
                ttl_cap_s: Some(number()),
                ..SettingsChange::default()
            }),
            other => panic!("no verb {other}"),
        }
    }

    fn agent(&mut self, words: &Words<'_>) -> AgentSpec {
        self.agent_named(words.word(2), words)
    }

    fn agent_named(&mut self, name: &str, words: &Words<'_>) -> AgentSpec {
        let lasts_s = words.number("lasts");
        let mut spec = support::agent_spec(name);
        let keys = words.list("keys").into_iter();
        spec.keys = keys.map(|name| self.key(name)).collect();
        spec.expires_at = match lasts_s {
            0 => 0,
            lasts_s => self.world.now_ms / 1_000 + lasts_s,
        };
        let terms = spec.terms_mut();
        terms.owners = words.list("owners").into_iter().map(owner).collect();
        terms.grants = words.list("grants").into_iter().map(grant).collect();
        terms.grant_sets = words.list("sets").into_iter().map(set).collect();
        terms.limits.rate = u32::try_from(words.number("rate")).unwrap();
        spec
    }

    /// A batch of agents that differ only in their ids and keys.
    fn fleet(&mut self, words: &Words<'_>) -> Vec<AgentSpec> {
        let names = words.word(2).split(',');
        let member = |name| AgentSpec {
            keys: [self.key(name)].into(),
            ..self.agent_named(name, words)
        };
        names.map(member).collect()
    }

    fn operator(&mut self, words: &Words<'_>) -> OperatorSpec {
        let role = |name: &str| *Role::ALL.iter().find(|role| role.as_str() == name).unwrap();
        OperatorSpec {
            name: principal(words.word(2)),
            roles: words.list("roles").into_iter().map(role).collect::<Roles>(),
            keys: vec![self.key(words.word(2))],
            expires_at: 0,
            owners: Vec::new(),
        }
    }

    /// Builds a token revocation that names the token's agent, or only the token's id if the line
    /// says `bare`.
    fn revoke_token(&self, words: &Words<'_>) -> Command {
        let token = UnverifiedToken::parse(&self.tokens[words.word(2)]).unwrap();
        let claims = token.claims();
        Command::RevokeToken {
            token: claims.jti,
            agent: (!words.flag("bare")).then(|| claims.sub.clone()),
        }
    }

    /// Builds a signing key registration. It names the node's newest key as its predecessor, unless
    /// the line gives another.
    fn open_signing_key(&self, words: &Words<'_>) -> Command {
        let (_, node) = words.first().split_once(':').unwrap();
        let node: u64 = words.value("for").unwrap_or(node).parse().unwrap();
        let signing = signing_key(words.number("key-number"));
        let process = words.number("process");
        let mut request = self.world.open_request(node, process, &signing);
        if let Some(previous) = words.value("after") {
            let previous = previous.parse().ok().map(SigningKeyNumber);
            let node = NodeNumber(node);
            request = support::World::proved(node, request.epoch, process, previous, &signing);
        }
        Command::OpenSigningKey(request)
    }

    fn consequences(&self, outcome: &Result<Vec<Event>, Rejection>) -> Vec<String> {
        let now = self.world.state.revision();
        match outcome {
            Err(rejection) => vec![
                format!("  {now}: refused, {}", rejection.code()),
                format!("    {rejection}"),
            ],
            Ok(events) => {
                let (last, others) = events.split_last().unwrap();
                let told = others
                    .iter()
                    .filter(|event| **event != Event::OnlyGrantsNarrowed)
                    .map(|event| format!("    {}", self.event(event)));
                let answer = format!("  {now}: {}", said(last));
                std::iter::once(answer).chain(told).collect()
            }
        }
    }

    fn event(&self, event: &Event) -> String {
        match event {
            Event::View(change) => format!("view: {}", view(change)),
            Event::AgentChanged(id) => format!("agent {}", id.path()),
            Event::OwnerChanged(name) => format!("owner {name}"),
            Event::GrantSetChanged(name) => format!("grant set {name}"),
            Event::AudienceChanged(audience) => format!("audience {audience}"),
            Event::OperatorChanged(name) => format!("operator {name}"),
            Event::ServiceChanged(name) => format!("service {name}"),
            Event::KeyChanged(key) => match (self.keys.get(key), self.world.state.holder(key)) {
                (Some(name), Some(_)) => format!("key {name} is held"),
                (Some(name), None) => format!("key {name} is nobody's"),
                (None, _) => "a node's key".to_owned(),
            },
            Event::NodeChanged(number) => format!("node {number}"),
            Event::ConnectionsChanged => "connections".to_owned(),
            Event::SettingsChanged => "settings".to_owned(),
            Event::IdentityProvidersChanged => "platforms".to_owned(),
            Event::FindingsChanged => "findings".to_owned(),
            Event::EpochOpened { epoch, emergency } => match emergency {
                true => format!("epoch {epoch}, at once"),
                false => format!("epoch {epoch}, after the lead"),
            },
            Event::EverythingSuspended(suspended) => format!("everything suspended: {suspended}"),
            Event::TimeWentBack => "time went back".to_owned(),
            Event::AuthorizationLost => "somebody lost their standing".to_owned(),
            Event::OnlyGrantsNarrowed => panic!("it only qualifies a watermark"),
            Event::Answer { .. } => panic!("the answer is last"),
        }
    }
}

/// Parses a subject, expanding `agent:NAME` to the agent's full SPIFFE ID.
fn subject(text: &str) -> Subject {
    match text.strip_prefix("agent:") {
        Some(name) => support::agent(name),
        None => text.parse().unwrap(),
    }
}

fn said(event: &Event) -> String {
    let Event::Answer { answer, .. } = event else {
        panic!("the answer is last");
    };
    match answer {
        Answer::Nothing => "done".to_owned(),
        Answer::Agent(id) => format!("agent {id}"),
        Answer::Node(number) => format!("node {number}"),
        Answer::SigningKey(number) => format!("issuer {number}"),
        Answer::Epoch(number) => format!("epoch {number}"),
        Answer::SigningKeys(numbers) => {
            let numbers: Vec<_> = numbers.iter().map(ToString::to_string).collect();
            format!("issuers [{}]", numbers.join(", "))
        }
        Answer::TokensRevoked(true) => "done, and what was held is dead".to_owned(),
        Answer::TokensRevoked(false) => "done, and what was held is as it was".to_owned(),
        Answer::Instance(number) => format!("instance {number}"),
        Answer::KeyCopied(from) => format!("its key is used from {from}, too"),
        Answer::Pending(number) => format!("waits for a second operator as {number}"),
        Answer::Expired(count) => format!("{count} registrations expired"),
        Answer::MayMintAnew(true) => "done, and it may mint anew".to_owned(),
        Answer::MayMintAnew(false) => "done, and it may not mint anew".to_owned(),
    }
}

fn view(change: &Change) -> String {
    match change {
        Change::SigningKeyOpened { number, .. } => format!("issuer {number} opened"),
        Change::SigningKeyRetired { number, retired_at } => {
            format!("issuer {number} retired at {retired_at}")
        }
        Change::SigningKeyExpired(number) => format!("issuer {number} expired"),
        Change::SigningKeyRevoked(number) => format!("issuer {number} revoked"),
        Change::Watermark { subject, revision } => format!("watermark of {subject} is {revision}"),
        Change::TokenRevoked(_) => "a token revoked".to_owned(),
        Change::GcHorizon(gc_horizon) => format!("floor {gc_horizon}"),
        Change::Time(_) => "time".to_owned(),
    }
}
