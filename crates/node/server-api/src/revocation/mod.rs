//! `RevocationService`: revoke, check, watch.

mod batch;
pub(crate) mod check_metrics;
mod check_stream;
pub(crate) mod checker;
pub(crate) mod crl;
pub(crate) mod facts;
pub(crate) mod polling;
#[cfg(test)]
mod polling_vectors;

use std::{pin::Pin, sync::Arc};

use chancery_authority::{Answer, Command};
use chancery_consensus::{Enforcement, EnforcementState, Wait};
use chancery_credential::{
    BadSignature, Claims, ConsistencyToken, SigningKeyNumber, SpiffeId, Subject, UnverifiedToken,
    Verified,
};
use chancery_machine::SystemClock;
use chancery_revocation::{Clock, Presented};
use chancery_server_listener::caller::{Caller, Identity, QuotaKey, refuse};
use chancery_server_replica::{
    Replica,
    command::{answered_within, wait_limit},
    enforcement,
    feed::{RevocationFeed, watch},
    parse,
};
use chancery_wire::{
    reasons::ReasonCode,
    v1::{self, check_request, revocation_service_server::RevocationService, revoke_request},
};
use futures::{Stream, TryStreamExt as _};
use tonic::{Code, Request, Response, Status, Streaming};

use self::{checker::CheckOutcome, facts::StatedFacts};
use crate::{cluster::member_list::MemberLists, revocation::checker::Checker, split};

/// A check returns only whether the token is valid.
type Checked = CheckOutcome<()>;

/// About the most bytes of changes in a page: far below what clients read as one message.
const PAGE_BYTES: usize = 1 << 20;

/// The `RevocationService` of a node.
#[derive(Clone)]
pub(crate) struct Revocations {
    pub replica: Replica,
    pub(crate) checker: Arc<Checker>,
    pub feed: Arc<RevocationFeed>,
    pub(crate) member_lists: Arc<MemberLists>,
    pub(crate) uses: Arc<crate::calls::Uses>,
}

#[tonic::async_trait]
impl RevocationService for Revocations {
    async fn revoke(
        &self,
        request: Request<v1::RevokeRequest>,
    ) -> Result<Response<v1::RevokeResponse>, Status> {
        let (caller, message) = split(request)?;
        let credential = parse::required("credential", message.credential.clone())?;
        let command = match credential {
            revoke_request::Credential::Token(token) => {
                let claims = self.verified(&token).await?;
                // A token's actors may revoke it, as its subject may.
                let acts = |agent: &&SpiffeId| match &caller.identity {
                    Identity::Agent { id, .. } => id == *agent,
                    _ => false,
                };
                let acting = claims.act.iter().find(acts);
                Command::RevokeToken {
                    token: claims.jti,
                    agent: Some(acting.unwrap_or(&claims.sub).clone()),
                }
            }
            revoke_request::Credential::TokenId(id) => Command::RevokeToken {
                token: parse::field("token_id", &id)?,
                agent: None,
            },
        };
        let (token_id, by_id) = match &command {
            Command::RevokeToken { token, agent } => {
                (token.to_string(), agent.is_none().then(|| token.issuer()))
            }
            _ => (String::new(), None),
        };
        let done = self.replica.command(&caller, message.meta, command).await?;
        Ok(Response::new(v1::RevokeResponse {
            committed: Some(self.replica.committed(&done)),
            token_id,
            issuer: by_id.and_then(|number| self.signing_key(number)),
        }))
    }

    async fn revoke_held(
        &self,
        request: Request<v1::RevokeHeldRequest>,
    ) -> Result<Response<v1::RevokeHeldResponse>, Status> {
        let (caller, message) = split(request)?;
        let subject: Subject = parse::subject(message.subject.clone())?;
        let command = Command::RevokeTokens(subject);
        let done = self.replica.command(&caller, message.meta, command).await?;
        Ok(Response::new(v1::RevokeHeldResponse {
            committed: Some(self.replica.committed(&done)),
            may_mint_anew: matches!(done.answer, Answer::MayMintAnew(true)),
        }))
    }

    async fn check(
        &self,
        request: Request<v1::CheckRequest>,
    ) -> Result<Response<v1::CheckResponse>, Status> {
        let (caller, message) = split(request)?;
        self.replica
            .wait_for_min_revision(&message.min_revision)
            .await?;
        let judgement = match parse::required("credential", message.credential)? {
            check_request::Credential::Token(token) => self.check_token(&caller, &token).await?,
            check_request::Credential::Facts(facts) => self.check_facts(&facts).await?,
        };
        Ok(Response::new(self.checked(judgement)))
    }

    /// Waits until a revision is enforced or the timeout passes, and reports how far it is
    /// enforced. Any node can answer.
    async fn await_enforced(
        &self,
        request: Request<v1::AwaitEnforcedRequest>,
    ) -> Result<Response<v1::AwaitEnforcedResponse>, Status> {
        let (caller, message) = split(request)?;
        let began = SystemClock.now().boot;
        let within =
            wait_limit("wait_at_most", message.wait_at_most)?.min(answered_within(&caller));
        let wait = enforcement::read_wait(message.wait)?.unwrap_or(Wait::Nodes);
        let token: ConsistencyToken =
            parse::field("consistency_token", &message.consistency_token)?;
        let catching_up = self
            .replica
            .wait_for_token("consistency_token", &message.consistency_token);
        let unknown = match tokio::time::timeout(within, catching_up).await {
            Ok(reached) => reached.map(|()| None)?,
            // This node does not know whether it was committed.
            Err(_) => Some(Enforcement::only(EnforcementState::Unknown)),
        };
        let passed = SystemClock.now().boot.since(began).unwrap_or_default();
        let left = within.saturating_sub(passed);
        let enforcement = match unknown {
            Some(unknown) => unknown,
            None => self.replica.wait_enforced(token.revision, wait, left).await,
        };
        if wait == Wait::Verifiers && !self.replica.consensus.services_ahead().is_empty() {
            // A service has seen revisions that this node lacks, so the change cannot be reported
            // as enforced at all verifiers. Wait out the timeout anyway, because the client would
            // otherwise retry at once in a busy loop.
            let passed = SystemClock.now().boot.since(began).unwrap_or_default();
            tokio::time::sleep(within.saturating_sub(passed)).await;
        }
        Ok(Response::new(v1::AwaitEnforcedResponse {
            consistency_token: message.consistency_token,
            enforcement: Some(
                self.replica
                    .enforcement_message(token.revision, &enforcement),
            ),
        }))
    }

    type CheckStreamStream =
        Pin<Box<dyn Stream<Item = Result<v1::CheckStreamResponse, Status>> + Send>>;

    async fn check_stream(
        &self,
        request: Request<Streaming<chancery_wire::EncodedCheckStreamRequest>>,
    ) -> Result<Response<Self::CheckStreamStream>, Status> {
        let (caller, requests) = split(request)?;
        let answers = check_stream::answers(self.checker.clone(), caller, requests);
        Ok(Response::new(Box::pin(answers)))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<v1::WatchResponse, Status>> + Send>>;

    async fn watch(
        &self,
        request: Request<Streaming<v1::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let mut announcer = self.member_lists.announcer(&request);
        let (caller, requests) = split(request)?;
        let responses = self.feed.watch(&caller.identity, requests).await?;
        let watching = self.uses.watch_revocations(&caller.identity);
        let responses = responses.map_ok(move |mut response| {
            let _held = &watching;
            response.members_version = announcer.version_if_due();
            response
        });
        Ok(Response::new(Box::pin(responses)))
    }

    async fn list_changes(
        &self,
        request: Request<v1::ListChangesRequest>,
    ) -> Result<Response<v1::ListChangesResponse>, Status> {
        let (caller, message) = split(request)?;
        let page = self
            .feed
            .changes(&caller.identity, &message.since, PAGE_BYTES)
            .await?;
        Ok(Response::new(v1::ListChangesResponse {
            resync: page.resync,
            changes: page.changes.iter().map(watch::change).collect(),
            next: page.next,
            more: page.more,
            revision: page.revision.0,
            age_ms: page.age_ms,
        }))
    }
}

impl Revocations {
    /// Verifies that a key in this view signed the token, so that the agent it names can be
    /// trusted. A token that has expired or was revoked is accepted, and can be revoked again.
    async fn verified(&self, token: &str) -> Result<Verified<Claims>, Status> {
        let unverified =
            UnverifiedToken::parse(token).map_err(|error| parse::invalid("token", error))?;
        let key_id = unverified.key_id();
        let find = || self.replica.consensus.view().signing_key_with(&key_id);
        let signing_key = self.replica.find(find).await?.ok_or_else(|| {
            refuse(
                Code::FailedPrecondition,
                ReasonCode::ISSUER_UNKNOWN,
                "the token's signing key is unknown: either the key and the token have expired, or \
                 the token is from another cluster",
                "check which cluster issued the token: if it was this cluster, the token has \
                 expired and does not need to be revoked",
            )
        })?;
        let key = signing_key.keys.find(&key_id);
        let verified = key.map_or(Err(BadSignature::OtherKey), |key| unverified.verify(key));
        let claims = verified.map_err(|error| parse::invalid("token", error))?;
        // A token signed with one (possibly stolen) key must not revoke another key's token IDs.
        if claims.jti.issuer() != signing_key.number {
            let why = "the token's `jti` and `kid` name different signing keys";
            return Err(parse::invalid("token", why));
        }
        Ok(claims)
    }

    /// Describes the signing key `number` for a revocation response; `None` if unknown or expired.
    fn signing_key(&self, number: SigningKeyNumber) -> Option<v1::TokenIssuer> {
        let now = SystemClock.now().wall;
        self.replica.consensus.read_state(|state| {
            let signing_key = state.signing_key(number)?;
            let node = state.node(signing_key.node);
            Some(v1::TokenIssuer {
                number: number.0,
                node: signing_key.node.0,
                node_name: node.map_or_else(String::new, |node| node.name.to_string()),
                epoch: signing_key.epoch.0,
                expired_by: now.saturating_add(signing_key.expiry_ms.div_ceil(1_000)),
            })
        })
    }

    async fn check_token(&self, caller: &Caller, token: &str) -> Result<Checked, Status> {
        let presented = self.checker.read_token(token)?;
        self.checker
            .may_check(caller, &presented.claims().aud)
            .await?;
        // Release the permit at once: it only enforces fair ordering, and the check may wait for a
        // read lease. A cached token needs no permit, because no signature is verified.
        if matches!(presented, Presented::Unverified(..))
            && self.checker.scheduler.try_take(1).is_none()
        {
            drop(
                self.checker
                    .scheduler
                    .take(QuotaKey::of(&caller.identity))
                    .await,
            );
        }
        let checked = self.checker.check_token(token, presented).await?;
        Ok(checker::outcome(
            checked.map(|(_, standing)| ((), standing)),
        ))
    }

    async fn check_facts(&self, message: &v1::TokenFacts) -> Result<Checked, Status> {
        let stated = StatedFacts::parse(message)?;
        self.checker.validate_facts(&stated.facts()).await
    }

    fn checked(&self, judgement: Checked) -> v1::CheckResponse {
        match judgement {
            CheckOutcome::Valid(_, standing) => v1::CheckResponse {
                in_force: true,
                consistency_token: self.replica.token_for(standing.revision),
                age_ms: u64::try_from(standing.age.as_millis()).unwrap_or(u64::MAX),
                ..v1::CheckResponse::default()
            },
            CheckOutcome::Refused(reason, message) => v1::CheckResponse {
                in_force: false,
                reason: reason.into(),
                message,
                consistency_token: self
                    .replica
                    .token_for(self.replica.consensus.view().revision()),
                age_ms: self.replica.age_ms().unwrap_or(u64::MAX),
            },
        }
    }
}
