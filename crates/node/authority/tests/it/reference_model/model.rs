//! The reference model of the authority: lists and sets that are searched from end to end, without
//! any derived data. Written from the design, not from the code. Revocations are a list, and a
//! token is revoked if any entry in it covers the token.

use std::collections::{BTreeMap, BTreeSet};

use chancery_authority::{
    Actor, AgentSpec, Answer, Command, NodeSpec, OperatorSpec, Reason, RequestId, ServiceSpec,
    Settings, Stamped,
};
use chancery_credential::{
    Claims, ClusterId, Ed25519PublicKey, Grant, GrantSetName, KeyThumbprint, OwnerName,
    PrincipalName, SpiffeId, Subject, TokenId,
};

use super::suspensions::Held;

/// Every rule that a command breaks.
pub type Refusals = BTreeSet<Reason>;
pub type Outcome = Result<Answer, Refusals>;

pub struct Node {
    pub spec: NodeSpec,
    pub quarantined: bool,
    pub retiring: bool,
    pub removed: bool,
    pub votes: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    Open,
    Retired(u64),
    Revoked,
    Expired,
}

/// A signing key in the model. Entries are never removed, so a key's number is its 1-based index.
pub struct Issuer {
    pub node: u64,
    pub epoch: u64,
    pub process: u64,
    pub key: Ed25519PublicKey,
    pub opened_at: u64,
    pub ended_at: u64,
    /// Every version of the settings under which the key signed.
    pub outlives: Vec<Settings>,
    pub standing: Standing,
}

/// A revocation, which holds for ever.
pub enum Revocation {
    Subject(Subject, u64),
    Token(TokenId, u64),
}

pub struct DecidedRequest {
    pub actor: Actor,
    pub id: RequestId,
    pub digest: [u8; 32],
    pub outcome: Outcome,
}

#[derive(Default)]
pub struct ReferenceModel {
    pub cluster_id: ClusterId,
    pub settings: Option<Settings>,
    pub revision: u64,
    pub time_ms: u64,
    pub agents: BTreeMap<SpiffeId, AgentSpec>,
    pub owners: BTreeSet<OwnerName>,
    pub sets: BTreeMap<GrantSetName, Vec<Grant>>,
    /// For each operator, the time in milliseconds before which requests to change it are outdated.
    pub operators_asked: BTreeMap<PrincipalName, u64>,
    pub services_asked: BTreeMap<PrincipalName, u64>,
    pub sets_asked: BTreeMap<GrantSetName, u64>,
    pub operators: BTreeMap<PrincipalName, OperatorSpec>,
    pub services: BTreeMap<PrincipalName, ServiceSpec>,
    pub nodes: Vec<Node>,
    pub issuers: Vec<Issuer>,
    pub epoch: u64,
    pub epoch_opened_ms: u64,
    /// The suspended subjects, each with the time in milliseconds before which a resume is
    /// outdated.
    pub suspended: BTreeMap<Subject, u64>,
    /// What each suspension covers besides that which the registry connects to its subject.
    pub held: Vec<(Subject, Held)>,
    /// The agents that came under an owner, and kept tokens which do not name that owner.
    pub kept_tokens: BTreeSet<(Subject, SpiffeId)>,
    pub revocations: Vec<Revocation>,
    pub gc_horizon: u64,
    pub requests: Vec<DecidedRequest>,
}

impl ReferenceModel {
    /// Whether a token is valid, its lifetime aside.
    pub fn is_valid(&self, claims: &Claims) -> bool {
        let rev = claims.rev.0;
        let Some(issuer) = self.issuer(claims.jti.issuer().0) else {
            return false;
        };
        let signed = match issuer.standing {
            Standing::Open => issuer.opened_at <= rev,
            Standing::Retired(at) => issuer.opened_at <= rev && rev <= at,
            Standing::Revoked | Standing::Expired => false,
        };
        let revoked = self.revocations.iter().any(|revocation| match revocation {
            Revocation::Token(id, _) => *id == claims.jti,
            Revocation::Subject(subject, at) => {
                *at > rev
                    && match subject {
                        Subject::Agent(id) => *id == claims.sub || claims.act.contains(id),
                        Subject::Owner(name) => claims.own.contains(name),
                        Subject::GrantSet(name) => claims.set.contains(name),
                        Subject::Everything => true,
                    }
            }
        });
        signed && !revoked && rev >= self.gc_horizon
    }

    /// Whether an agent may mint at all.
    pub fn may_mint(&self, id: &SpiffeId) -> bool {
        let suspended = |subject| self.suspended.contains_key(&subject);
        let Some(agent) = self.agents.get(id) else {
            return false;
        };
        let ground = !agent.terms.grants.is_empty()
            || (agent.terms.grant_sets.iter())
                .any(|set| !suspended(Subject::GrantSet(set.clone())));
        ground
            && !self.has_ended(agent.expires_at)
            && !suspended(Subject::Everything)
            && !self.is_agent_suspended(id)
    }

    pub fn is_agent_suspended(&self, id: &SpiffeId) -> bool {
        let owners = self.agents.get(id).map(|agent| agent.terms.owners.to_vec());
        self.suspended.contains_key(&Subject::Agent(id.clone()))
            || (owners.into_iter().flatten())
                .any(|owner| self.suspended.contains_key(&Subject::Owner(owner)))
    }

    pub fn has_ended(&self, expires_at: u64) -> bool {
        expires_at != 0 && self.time_ms / 1_000 >= expires_at
    }

    pub fn issuer(&self, number: u32) -> Option<&Issuer> {
        self.issuers.get((number as usize).checked_sub(1)?)
    }

    /// The unexpired signing keys, with their numbers.
    pub fn unexpired(&self) -> impl Iterator<Item = (u32, &Issuer)> {
        let numbered = (1..).zip(&self.issuers);
        numbered.filter(|(_, issuer)| issuer.standing != Standing::Expired)
    }

    pub fn newest_of(&self, node: u64) -> Option<u32> {
        let numbered = (1..).zip(&self.issuers);
        numbered
            .filter(|(_, issuer)| issuer.node == node)
            .map(|(number, _)| number)
            .max()
    }

    pub fn node(&self, number: u64) -> Option<&Node> {
        self.nodes.get((number as usize).checked_sub(1)?)
    }

    /// Whose key it is, as text.
    pub fn holder(&self, key: &KeyThumbprint) -> Option<String> {
        let agents = (self.agents.values())
            .filter(|agent| agent.keys.contains(key))
            .map(|agent| Actor::Agent(agent.id.clone()).to_string());
        let operators = (self.operators.values())
            .filter(|operator| operator.keys.contains(key))
            .map(|operator| Actor::Operator(operator.name.clone()).to_string());
        let services = (self.services.values())
            .filter(|service| service.keys.contains(key))
            .map(|service| Actor::Service(service.name.clone()).to_string());
        let nodes = (1..)
            .zip(&self.nodes)
            .filter(|(_, node)| node.spec.peer_key.thumbprint() == *key)
            .map(|(number, _)| format!("node:{number}"));
        let mut holders = agents.chain(operators).chain(services).chain(nodes);
        let holder = holders.next();
        assert_eq!(holders.next(), None, "a key of two");
        holder
    }

    /// When the subject's tokens were last revoked, unless the garbage-collection horizon covers
    /// that.
    pub fn watermark(&self, subject: &Subject) -> Option<u64> {
        let of_it = self
            .revocations
            .iter()
            .filter_map(|revocation| match revocation {
                Revocation::Subject(revoked, at) if revoked == subject => Some(*at),
                _ => None,
            });
        of_it.max().filter(|at| *at > self.gc_horizon)
    }

    /// Whether the token's id is revoked, and the garbage-collection horizon does not cover that.
    pub fn is_revoked(&self, token: &TokenId) -> bool {
        let known = self
            .unexpired()
            .any(|(number, _)| number == token.issuer().0);
        known
            && self.revocations.iter().any(|revocation| {
                matches!(revocation, Revocation::Token(id, at) if id == token && *at > self.gc_horizon)
            })
    }

    /// Applies an entry of the log.
    pub fn step(&mut self, revision: u64, stamped: &Stamped) -> Outcome {
        self.revision = revision;
        if !matches!(stamped.command, Command::Bootstrap(_)) {
            self.time_ms = self.time_ms.max(stamped.stamp.time_ms);
        }
        let meta = &stamped.meta;
        match stamped.command {
            Command::Bootstrap(_) => return Err(Refusals::from([Reason::AlreadyBootstrapped])),
            Command::Tick => return self.decide(stamped),
            _ => {}
        }
        if meta.request.time_ms + 60_000 < self.time_ms {
            return Err(Refusals::from([Reason::RequestTooOld]));
        }
        if meta.request.time_ms > self.time_ms + 60_000 {
            return Err(Refusals::from([Reason::RequestAhead]));
        }
        let known =
            |decided: &&DecidedRequest| decided.actor == meta.actor && decided.id == meta.request;
        if let Some(decided) = self.requests.iter().find(known) {
            if decided.digest != meta.digest {
                return Err(Refusals::from([Reason::RequestReused]));
            }
            return decided.outcome.clone();
        }
        if let Some(reason) = self.via_rejection(meta) {
            return Err(Refusals::from([reason]));
        }
        let outcome = self.decide(stamped);
        self.requests.push(DecidedRequest {
            actor: meta.actor.clone(),
            id: meta.request,
            digest: meta.digest,
            outcome: outcome.clone(),
        });
        outcome
    }
}
