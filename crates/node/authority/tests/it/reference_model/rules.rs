//! The rules and effects of each command, for the reference model.

use std::collections::BTreeSet;

use chancery_authority::{
    Actor, AgentSpec, Answer, Command, OpenSigningKey, Promotion, Reason, Role, Stamped,
};
use chancery_credential::{EpochNumber, Grant, NodeNumber, SigningKeyNumber, Subject, TokenId};

use super::model::{Issuer, Node, Outcome, ReferenceModel, Refusals, Revocation, Standing};
use super::suspensions::Held;

pub fn refuse(rules: &[(bool, Reason)]) -> Result<(), Refusals> {
    let broken = rules.iter().filter(|(broken, _)| *broken);
    let broken: Refusals = broken.map(|(_, reason)| *reason).collect();
    if broken.is_empty() {
        Ok(())
    } else {
        Err(broken)
    }
}

impl ReferenceModel {
    pub fn decide(&mut self, stamped: &Stamped) -> Outcome {
        self.authorise(stamped)?;
        let actor = &stamped.meta.actor;
        let asked_ms = stamped.meta.request.time_ms;
        match &stamped.command {
            Command::Tick => Ok(Answer::Nothing),
            Command::RegisterAgent(spec) => {
                self.register(std::slice::from_ref(spec))?;
                Ok(Answer::Agent(spec.id.clone()))
            }
            Command::RegisterAgents(specs) => self.register(specs),
            Command::UpdateAgent {
                spec, keep_tokens, ..
            } => self.update(spec, *keep_tokens),
            Command::RemoveAgent(id) => {
                refuse(&[(!self.agents.contains_key(id), Reason::AgentUnknown)])?;
                self.drop_agent(id);
                self.revoke_tokens_of(Subject::Agent(id.clone()));
                Ok(Answer::Nothing)
            }
            Command::Suspend(subject) => {
                let asked = asked_ms.max(self.time_ms.saturating_sub(2_000));
                let stands = self.suspended.entry(subject.clone()).or_default();
                *stands = asked.max(*stands);
                self.revoke_all_under(subject);
                Ok(Answer::Nothing)
            }
            Command::Resume(subject) => {
                match self.suspended.get(subject) {
                    Some(stands) => refuse(&[(asked_ms < *stands, Reason::AskedBefore)])?,
                    None => self.must_know(subject)?,
                }
                self.suspended.remove(subject);
                self.held.retain(|(by, _)| by != subject);
                Ok(self.may_mint_anew(subject))
            }
            Command::RevokeTokens(subject) => self.revoke_tokens(subject),
            Command::RevokeToken { token, .. } => self.revoke_token(*token),
            Command::AddOwner { name, .. } => {
                refuse(&[(self.owners.contains(name), Reason::OwnerExists)])?;
                self.owners.insert(name.clone());
                Ok(Answer::Nothing)
            }
            Command::PutGrantSet {
                name,
                grants,
                keep_tokens,
            } => {
                let asked = asked_ms.max(self.time_ms.saturating_sub(2_000));
                let stands = self.sets_asked.get(name).copied().unwrap_or(0);
                refuse(&[
                    (asked_ms < stands, Reason::AskedBefore),
                    (self.set_bypasses(name, grants), Reason::SuspensionBypassed),
                ])?;
                self.hold_audiences(name);
                let stands = self.sets_asked.entry(name.clone()).or_default();
                *stands = asked.max(*stands);
                let previous = self.sets.insert(name.clone(), grants.clone());
                let revokes =
                    !keep_tokens && previous.is_some_and(|previous| takes_away(&previous, grants));
                if revokes {
                    self.revoke_tokens_of(Subject::GrantSet(name.clone()));
                }
                Ok(Answer::TokensRevoked(revokes))
            }
            Command::RemoveGrantSet(name) => {
                let mut specs = self.agents.values();
                let used = specs.any(|spec| spec.terms.grant_sets.contains(name));
                refuse(&[
                    (!self.sets.contains_key(name), Reason::GrantSetUnknown),
                    (used, Reason::GrantSetInUse),
                ])?;
                self.hold_audiences(name);
                self.sets.remove(name);
                self.sets_asked.remove(name);
                self.revoke_tokens_of(Subject::GrantSet(name.clone()));
                Ok(Answer::Nothing)
            }
            Command::OpenEpoch { .. } => self.open_epoch(actor),
            Command::OpenSigningKey(request) => self.open_signing_key(request),
            Command::RetireSigningKey(number) => self.retire_signing_key(actor, *number),
            Command::ExpireSigningKey(number) => self.expire_signing_key(*number),
            Command::RevokeSigningKey(number) => {
                self.must_be_unexpired(*number)?;
                Ok(self.revoke(|at, _| at == number.0))
            }
            Command::RevokeEpoch(EpochNumber(epoch)) => {
                refuse(&[(*epoch == 0 || *epoch > self.epoch, Reason::EpochUnknown)])?;
                let answer = self.revoke(|_, issuer| issuer.epoch == *epoch);
                if *epoch == self.epoch {
                    self.next_epoch();
                }
                Ok(answer)
            }
            Command::RaiseGcHorizon(gc_horizon) => self.raise_gc_horizon(gc_horizon.0),
            Command::ExpireRegistrations => Ok(self.expire_registrations()),
            Command::CompareState { at, .. } => {
                refuse(&[(at.0 >= self.revision, Reason::ComparedAhead)])?;
                Ok(Answer::Nothing)
            }
            other => self.decide_on_principals_and_nodes(actor, other, asked_ms),
        }
    }

    fn decide_on_principals_and_nodes(
        &mut self,
        actor: &Actor,
        command: &Command,
        asked_ms: u64,
    ) -> Outcome {
        match command {
            Command::AddOperator(spec) => {
                let mut broken = self.key_rules(&spec.keys, None);
                let previous = self.operators.get(&spec.name);
                let exists = previous.is_some_and(|previous| !self.has_ended(previous.expires_at));
                broken.push((exists, Reason::OperatorExists));
                broken.push((self.has_ended(spec.expires_at), Reason::ExpiryPast));
                refuse(&broken)?;
                self.free_keys(&spec.keys);
                self.operators.insert(spec.name.clone(), spec.clone());
                let stands = asked_ms.max(self.time_ms.saturating_sub(2_000));
                self.operators_asked.insert(spec.name.clone(), stands);
            }
            Command::UpdateOperator(change) => self.update_operator(change, asked_ms)?,
            Command::UpdateService(change) => self.update_service(change, asked_ms)?,
            Command::RemoveOperator(name) => {
                refuse(&[(!self.operators.contains_key(name), Reason::OperatorUnknown)])?;
                let persistent = self.operators.values().any(|operator| {
                    operator.name != *name
                        && operator.roles.contains(Role::Admin)
                        && operator.expires_at == 0
                });
                refuse(&[(!persistent, Reason::LastKeeper)])?;
                self.operators.remove(name);
            }
            Command::AddService(spec) => {
                let mut broken = self.key_rules(&spec.keys, None);
                broken.push((
                    self.services.contains_key(&spec.name),
                    Reason::ServiceExists,
                ));
                refuse(&broken)?;
                self.free_keys(&spec.keys);
                self.services.insert(spec.name.clone(), spec.clone());
                let stands = asked_ms.max(self.time_ms.saturating_sub(2_000));
                self.services_asked.insert(spec.name.clone(), stands);
            }
            Command::RemoveService(name) => {
                refuse(&[(!self.services.contains_key(name), Reason::ServiceUnknown)])?;
                self.services.remove(name);
            }
            Command::AdmitNode(spec) => {
                let named =
                    (self.nodes.iter()).any(|node| node.spec.name == spec.name && !node.removed);
                let key_in_use = self.holder(&spec.peer_key.thumbprint()).is_some();
                refuse(&[(named, Reason::NodeExists), (key_in_use, Reason::KeyInUse)])?;
                self.nodes.push(Node {
                    spec: spec.clone(),
                    quarantined: false,
                    retiring: false,
                    removed: false,
                    votes: false,
                });
                return Ok(Answer::Node(NodeNumber(self.nodes.len() as u64)));
            }
            Command::RevokeNode(number) => {
                self.must_know_node(*number)?;
                self.nodes[number.0 as usize - 1].quarantined = true;
                return Ok(self.revoke(|_, issuer| issuer.node == number.0));
            }
            Command::RetireNode(number) => {
                self.must_know_node(*number)?;
                let node = &mut self.nodes[number.0 as usize - 1];
                refuse(&[
                    (node.removed, Reason::NodeRemoved),
                    // A node may retire only a pool's replica, and these histories have none.
                    (matches!(actor, Actor::Node(_)), Reason::RoleMissing),
                ])?;
                node.retiring = true;
                node.votes = false;
                return Ok(self.retire(|issuer| issuer.node == number.0));
            }
            Command::ReadmitNode { node, peer_key } => {
                self.must_know_node(*node)?;
                let holder = self.holder(&peer_key.thumbprint());
                let own = holder == Some(Actor::Node(*node).to_string());
                let record = &mut self.nodes[node.0 as usize - 1];
                refuse(&[
                    (record.removed, Reason::NodeRemoved),
                    (!record.quarantined && !record.retiring, Reason::NodeStands),
                    (own, Reason::PeerKeyUnchanged),
                    (!own && holder.is_some(), Reason::KeyInUse),
                ])?;
                (record.quarantined, record.retiring) = (false, false);
                record.spec.peer_key = peer_key.clone();
            }
            Command::SetSettings(change) => {
                let mut next = self.settings.clone().unwrap();
                // The one setting that these histories change.
                next.ttl_cap_s = change.ttl_cap_s.unwrap_or(next.ttl_cap_s);
                refuse(&[(next.check().is_err(), Reason::SettingsUnsound)])?;
                for issuer in &mut self.issuers {
                    if matches!(issuer.standing, Standing::Open | Standing::Retired(_)) {
                        issuer.outlives.push(next.clone());
                    }
                }
                self.settings = Some(next);
            }
            Command::PromoteNode { node, promotion } => {
                self.must_know_node(*node)?;
                let node = &mut self.nodes[node.0 as usize - 1];
                let votes = *promotion != Promotion::Learner;
                refuse(&[
                    (node.removed, Reason::NodeRemoved),
                    (
                        votes && (node.quarantined || node.retiring),
                        Reason::NodeLeaving,
                    ),
                    (votes && node.spec.check_only, Reason::CheckOnlyVoter),
                ])?;
                node.votes = votes;
            }
            Command::RemoveNode { node, key } => {
                self.must_know_node(*node)?;
                let node = &mut self.nodes[node.0 as usize - 1];
                refuse(&[
                    (!node.quarantined && !node.retiring, Reason::NodeNotLeaving),
                    (
                        node.spec.peer_key.thumbprint() != *key,
                        Reason::NodeReadmitted,
                    ),
                ])?;
                node.removed = true;
            }
            other => panic!("not in these histories: {other:?}"),
        }
        Ok(Answer::Nothing)
    }

    /// Registers all agents, or none if one is rejected. Each may replace expired registrations.
    fn register(&mut self, specs: &[AgentSpec]) -> Outcome {
        let bypasses = specs.iter().any(|spec| self.agent_bypasses(None, spec));
        refuse(&[(bypasses, Reason::SuspensionBypassed)])?;
        for (place, spec) in specs.iter().enumerate() {
            let earlier = || specs[..place].iter();
            let exists =
                (self.agents.get(&spec.id)).is_some_and(|previous| !self.has_lapsed(previous));
            let shares_key = earlier()
                .flat_map(|it| &it.keys)
                .any(|key| spec.keys.contains(key));
            let mut broken = self.agent_rules(spec);
            broken.extend([
                (exists, Reason::AgentExists),
                (earlier().any(|it| it.id == spec.id), Reason::AgentTwice),
                (shares_key, Reason::KeyTwice),
            ]);
            refuse(&broken)?;
        }
        let inherited = Vec::from_iter(specs.iter().map(|spec| self.inherited(None, spec)));
        for (spec, inherited) in specs.iter().zip(inherited) {
            self.drop_agent(&spec.id);
            self.put_agent(spec, inherited);
        }
        Ok(Answer::Nothing)
    }

    fn put_agent(&mut self, spec: &AgentSpec, inherited: BTreeSet<Subject>) {
        self.agents.remove(&spec.id);
        self.free_keys(&spec.keys);
        self.agents.insert(spec.id.clone(), spec.clone());
        self.hold_heir(spec, inherited);
    }

    fn update(&mut self, spec: &AgentSpec, keep_tokens: bool) -> Outcome {
        let previous = self.agents.get(&spec.id).cloned();
        let bypasses = self.agent_bypasses(previous.as_ref(), spec);
        refuse(&[(bypasses, Reason::SuspensionBypassed)])?;
        let previous = previous.ok_or_else(|| Refusals::from([Reason::AgentUnknown]))?;
        refuse(&self.agent_rules(spec))?;
        let set = |spec: &AgentSpec| -> [BTreeSet<String>; 3] {
            [
                spec.terms.owners.iter().map(ToString::to_string).collect(),
                spec.keys.iter().map(ToString::to_string).collect(),
                spec.terms
                    .grant_sets
                    .iter()
                    .map(ToString::to_string)
                    .collect(),
            ]
        };
        let ([owners, keys, sets], [old_owners, old_keys, old_sets]) = (set(spec), set(&previous));
        let tighter = |new: u64, old: u64| new != 0 && (old == 0 || new < old);
        let narrowed = owners != old_owners
            || !keys.is_superset(&old_keys)
            || !sets.is_superset(&old_sets)
            || takes_away(&previous.terms.grants, &spec.terms.grants)
            || tighter(
                spec.terms.limits.rate.into(),
                previous.terms.limits.rate.into(),
            )
            || tighter(spec.expires_at, previous.expires_at);
        let inherited = self.inherited(Some(&previous), spec);
        for key in previous.keys.iter().filter(|key| !spec.keys.contains(key)) {
            self.hold(&spec.id, || Held::Key(*key));
        }
        self.put_agent(spec, inherited);
        let mut revokes = narrowed && !keep_tokens;
        // Kept tokens do not name a new owner. They are revoked at once if it is suspended, and
        // otherwise together with its tokens.
        let joined = (spec.terms.owners.iter()).filter(|it| !previous.terms.owners.contains(it));
        for owner in BTreeSet::from_iter(joined.cloned().map(Subject::Owner)) {
            revokes |= self.suspended.contains_key(&owner);
            if !revokes {
                self.kept_tokens.insert((owner, spec.id.clone()));
            }
        }
        if revokes {
            self.revoke_tokens_of(Subject::Agent(spec.id.clone()));
        }
        Ok(Answer::TokensRevoked(revokes))
    }

    fn revoke_tokens(&mut self, subject: &Subject) -> Outcome {
        self.must_know(subject)?;
        self.revoke_all_under(subject);
        Ok(self.may_mint_anew(subject))
    }

    fn may_mint_anew(&self, subject: &Subject) -> Answer {
        let suspended = match subject {
            Subject::Agent(id) => self.is_agent_suspended(id),
            other => self.suspended.contains_key(other),
        };
        let everything = self.suspended.contains_key(&Subject::Everything);
        Answer::MayMintAnew(!suspended && !everything)
    }

    fn revoke_token(&mut self, token: TokenId) -> Outcome {
        self.must_be_unexpired(token.issuer())?;
        let standing = self.issuer(token.issuer().0).unwrap().standing;
        if standing != Standing::Revoked && !self.is_revoked(&token) {
            self.revocations
                .push(Revocation::Token(token, self.revision));
        }
        Ok(Answer::Nothing)
    }

    fn open_epoch(&mut self, actor: &Actor) -> Outcome {
        let length_ms = self
            .settings
            .as_ref()
            .map_or(0, |settings| settings.epoch_s * 1_000);
        let early = self.time_ms < self.epoch_opened_ms + length_ms;
        let mut live: BTreeSet<u64> = self.unexpired().map(|(_, issuer)| issuer.epoch).collect();
        live.insert(self.epoch);
        refuse(&[
            (
                matches!(actor, Actor::Node(_)) && early,
                Reason::EpochNotDue,
            ),
            (live.len() >= 16, Reason::EpochsFull),
        ])?;
        self.next_epoch();
        Ok(Answer::Epoch(EpochNumber(self.epoch)))
    }

    fn next_epoch(&mut self) {
        self.epoch += 1;
        self.epoch_opened_ms = self.time_ms;
    }

    fn open_signing_key(&mut self, request: &OpenSigningKey) -> Outcome {
        self.must_know_node(request.node)?;
        let node = &self.nodes[request.node.0 as usize - 1];
        let key = request.keys[0];
        let message = message(self.cluster_id, request);
        let newest = self.newest_of(request.node.0).map(SigningKeyNumber);
        let own = self
            .unexpired()
            .filter(|(_, issuer)| issuer.node == request.node.0);
        refuse(&[
            (node.retiring, Reason::NodeRetiring),
            (node.spec.check_only, Reason::NodeCheckOnly),
            (request.epoch.0 != self.epoch, Reason::EpochNotNewest),
            (request.previous != newest, Reason::PreviousNotNewest),
            (own.count() >= 32, Reason::SigningKeysFull),
            (
                self.unexpired().any(|(_, issuer)| issuer.key == key),
                Reason::SigningKeyInUse,
            ),
            (
                !node.spec.peer_key.verify(&message, &request.peer_signature),
                Reason::PeerProofWrong,
            ),
            (
                !key.verify(&message, &request.key_signatures[0]),
                Reason::KeyProofWrong,
            ),
        ])?;
        self.retire(|issuer| {
            issuer.node == request.node.0
                && !(issuer.process == request.process && issuer.epoch < request.epoch.0)
        });
        self.issuers.push(Issuer {
            node: request.node.0,
            epoch: request.epoch.0,
            process: request.process,
            key,
            opened_at: self.revision,
            ended_at: 0,
            outlives: self.settings.iter().cloned().collect(),
            standing: Standing::Open,
        });
        Ok(Answer::SigningKey(SigningKeyNumber(
            self.issuers.len() as u32
        )))
    }

    fn retire_signing_key(&mut self, actor: &Actor, number: SigningKeyNumber) -> Outcome {
        self.must_be_unexpired(number)?;
        let issuer = &self.issuers[number.0 as usize - 1];
        let own = *actor == Actor::Node(NodeNumber(issuer.node));
        refuse(&[(!own && issuer.epoch == self.epoch, Reason::SigningKeyActive)])?;
        let (node, opened_at) = (issuer.node, issuer.opened_at);
        self.retire(|issuer| issuer.node == node && issuer.opened_at == opened_at);
        Ok(Answer::Nothing)
    }

    fn expire_signing_key(&mut self, number: SigningKeyNumber) -> Outcome {
        self.must_be_unexpired(number)?;
        let issuer = &mut self.issuers[number.0 as usize - 1];
        refuse(&[(
            issuer.standing == Standing::Open,
            Reason::SigningKeyStillOpen,
        )])?;
        issuer.standing = Standing::Expired;
        Ok(Answer::Nothing)
    }

    fn retire(&mut self, which: impl Fn(&Issuer) -> bool) -> Answer {
        let mut retired = Vec::new();
        for (number, issuer) in (1..).zip(&mut self.issuers) {
            if issuer.standing == Standing::Open && which(issuer) {
                issuer.standing = Standing::Retired(self.revision);
                issuer.ended_at = self.revision;
                retired.push(SigningKeyNumber(number));
            }
        }
        Answer::SigningKeys(retired)
    }

    fn revoke(&mut self, which: impl Fn(u32, &Issuer) -> bool) -> Answer {
        let mut revoked = Vec::new();
        for (number, issuer) in (1..).zip(&mut self.issuers) {
            let alive = matches!(issuer.standing, Standing::Open | Standing::Retired(_));
            if alive && which(number, issuer) {
                issuer.standing = Standing::Revoked;
                issuer.ended_at = self.revision;
                revoked.push(SigningKeyNumber(number));
            }
        }
        Answer::SigningKeys(revoked)
    }

    /// Raises the garbage-collection horizon to a revision that the state shows to have changed the
    /// revocation view.
    fn raise_gc_horizon(&mut self, gc_horizon: u64) -> Outcome {
        let revoked = self.revocations.iter().any(|revocation| match revocation {
            Revocation::Subject(subject, at) => {
                *at == gc_horizon && self.watermark(subject) == Some(gc_horizon)
            }
            Revocation::Token(token, at) => *at == gc_horizon && self.is_revoked(token),
        });
        let turned = self.unexpired().any(|(_, issuer)| {
            issuer.opened_at == gc_horizon || (gc_horizon > 0 && issuer.ended_at == gc_horizon)
        });
        refuse(&[
            (gc_horizon <= self.gc_horizon, Reason::GcHorizonNotRaised),
            (!revoked && !turned, Reason::GcHorizonNotAChange),
        ])?;
        self.gc_horizon = gc_horizon;
        Ok(Answer::Nothing)
    }

    fn expire_registrations(&mut self) -> Answer {
        let before = self.agents.len() + self.operators.len();
        self.drop_expired(|_| true);
        Answer::Expired((before - self.agents.len() - self.operators.len()) as u32)
    }

    /// Revokes the tokens that name a subject, and those that agents kept when they came under it.
    fn revoke_all_under(&mut self, subject: &Subject) {
        self.revoke_tokens_of(subject.clone());
        let kept = self
            .kept_tokens
            .extract_if(.., |(under, _)| under == subject);
        for (_, agent) in Vec::from_iter(kept) {
            self.revoke_tokens_of(Subject::Agent(agent));
        }
    }

    fn revoke_tokens_of(&mut self, subject: Subject) {
        self.revocations
            .push(Revocation::Subject(subject, self.revision));
    }

    fn must_know(&self, subject: &Subject) -> Result<(), Refusals> {
        refuse(&[match subject {
            Subject::Agent(id) => (!self.agents.contains_key(id), Reason::AgentUnknown),
            Subject::Owner(name) => (!self.owners.contains(name), Reason::OwnerUnknown),
            Subject::GrantSet(name) => (!self.sets.contains_key(name), Reason::GrantSetUnknown),
            Subject::Everything => (false, Reason::NotBootstrapped),
        }])
    }

    fn must_be_unexpired(&self, number: SigningKeyNumber) -> Result<(), Refusals> {
        let known = self.unexpired().any(|(unexpired, _)| unexpired == number.0);
        refuse(&[(!known, Reason::SigningKeyUnknown)])
    }

    fn must_know_node(&self, number: NodeNumber) -> Result<(), Refusals> {
        refuse(&[(self.node(number.0).is_none(), Reason::NodeUnknown)])
    }

    fn agent_rules(&self, spec: &AgentSpec) -> Vec<(bool, Reason)> {
        // An agent needs no key of its own.
        let mut broken = match spec.keys.is_empty() {
            true => Vec::new(),
            false => self.key_rules(&spec.keys, Some(Actor::Agent(spec.id.clone()))),
        };
        let terms = &spec.terms;
        let unknown_owner = (terms.owners.iter()).any(|owner| !self.owners.contains(owner));
        let unknown_set = (terms.grant_sets.iter()).any(|set| !self.sets.contains_key(set));
        broken.extend([
            (terms.owners.is_empty(), Reason::OwnersCount),
            (unknown_owner, Reason::OwnerUnknown),
            (unknown_set, Reason::GrantSetUnknown),
            (self.has_ended(spec.expires_at), Reason::ExpiryPast),
        ]);
        broken
    }
}

/// Whether some previous grant is covered by none of the new ones.
fn takes_away(previous: &[Grant], next: &[Grant]) -> bool {
    !previous
        .iter()
        .all(|old| next.iter().any(|new| new.covers(old)))
}

/// An independent implementation of the message that is signed for `OpenSigningKey`.
fn message(cluster_id: chancery_credential::ClusterId, request: &OpenSigningKey) -> Vec<u8> {
    [
        b"chancery open-issuer v1\0".as_slice(),
        &cluster_id.generation.to_be_bytes(),
        &cluster_id.random.to_be_bytes(),
        &request.node.0.to_be_bytes(),
        &request.epoch.0.to_be_bytes(),
        &request.process.to_be_bytes(),
        &1_u64.to_be_bytes(),
        &[u8::from(request.previous.is_some())],
        &request.previous.map_or(0, |number| number.0).to_be_bytes(),
        request.keys[0].as_bytes(),
    ]
    .concat()
}
