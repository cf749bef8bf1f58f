//! `TokenService`: mints tokens. The modules `exchange` and `crate::verify` implement the other
//! methods.

mod assertion;
pub(crate) mod certificates;
pub(crate) mod dpop;
pub(crate) mod exchange;
mod id_jag;
pub(crate) mod mint_refusal;
mod mint_stream;
mod request;
mod request_batch;
pub(crate) mod restrictions;
mod streamed_mints;

use std::{
    pin::Pin,
    sync::{Arc, LazyLock},
};

use chancery_credential::CertificateThumbprint;
use chancery_machine::SystemClock;
use chancery_records::RecordError;
use chancery_server_listener::{
    caller::{Caller, Identity, Shedding, reason_of, refuse},
    per_thread::RequestCounter,
    scheduler::FairScheduler,
};
use chancery_server_minting::tokens::{Delegator, MintError, Minter, Requester, TokenRequest};
use chancery_server_replica::{Replica, parse};
use chancery_wire::{
    headers,
    reasons::ReasonCode,
    v1::{self, token_service_server::TokenService},
};
use futures::{Stream, TryStreamExt as _};
use metrics::counter;
use tonic::{Code, Request, Response, Status, Streaming};

use self::mint_refusal::mint_refusal;
pub(crate) use self::request::parse_request;
use crate::{
    cluster::member_list::MemberLists, federation::provider_tokens::ProviderTokens,
    health::NodeStatus, revocation::checker::Checker, split,
};

static MINTS: LazyLock<RequestCounter> =
    LazyLock::new(|| RequestCounter::new(counter!("chancery_mints_total")));

/// The `TokenService` of a node.
#[derive(Clone)]
pub(crate) struct Tokens(pub Arc<TokenContext>);

/// What minting, exchanging and verifying tokens need.
pub(crate) struct TokenContext {
    pub replica: Replica,
    pub minter: Arc<Minter<SystemClock>>,
    pub(crate) checker: Arc<Checker>,
    pub calls: Arc<crate::Calls>,
    pub(crate) provider_tokens: Arc<ProviderTokens>,
    pub scheduler: FairScheduler,
    pub shedding: Arc<Shedding>,
    pub status: NodeStatus,
    pub(crate) member_lists: Arc<MemberLists>,
}

/// A mint response that may have to wait until its record is synced.
struct Signed {
    response: v1::MintResponse,
    is_listed: bool,
}

/// Waits until the records of a unary call are synced. Fails before the caller's deadline, because a
/// gRPC client retries a refusal at another node, but not a call that has timed out.
async fn synced_in_time(minter: &Minter<SystemClock>, caller: &Caller) -> Result<(), MintError> {
    let left = caller.answer_by.since(SystemClock::boot());
    let synced = tokio::time::timeout(left.unwrap_or_default() * 9 / 10, minter.synced()).await;
    synced.unwrap_or_else(|_| Err(RecordError::Unsynced.into()))
}

#[tonic::async_trait]
impl TokenService for Tokens {
    async fn mint(
        &self,
        request: Request<v1::MintRequest>,
    ) -> Result<Response<v1::MintResponse>, Status> {
        let is_prefetch = request.metadata().contains_key(headers::PREFETCH);
        let (caller, message) = split(request)?;
        counted(self.mint_one(&caller, message, is_prefetch).await).map(Response::new)
    }

    type MintStreamStream =
        Pin<Box<dyn Stream<Item = Result<v1::MintStreamResponse, Status>> + Send>>;

    async fn mint_stream(
        &self,
        request: Request<Streaming<v1::MintStreamRequest>>,
    ) -> Result<Response<Self::MintStreamStream>, Status> {
        let mut announcer = self.0.member_lists.announcer(&request);
        let (caller, requests) = split(request)?;
        let answers = self.clone().serve_stream(caller, requests);
        let answers = answers.map_ok(move |mut answer| {
            answer.members_version = announcer.version_if_due();
            answer
        });
        Ok(Response::new(Box::pin(answers)))
    }

    async fn exchange(
        &self,
        request: Request<v1::ExchangeRequest>,
    ) -> Result<Response<v1::MintResponse>, Status> {
        let (caller, message) = split(request)?;
        counted(self.exchange_one(&caller, message).await).map(Response::new)
    }

    async fn nonce(
        &self,
        _: Request<v1::NonceRequest>,
    ) -> Result<Response<v1::NonceResponse>, Status> {
        dpop::nonce(&self.0.replica, &self.0.minter.signer).map(Response::new)
    }

    async fn redeem(
        &self,
        request: Request<v1::RedeemRequest>,
    ) -> Result<Response<v1::VerifyResponse>, Status> {
        self.redeem_one(request).await.map(Response::new)
    }

    async fn verify(
        &self,
        request: Request<v1::VerifyRequest>,
    ) -> Result<Response<v1::VerifyResponse>, Status> {
        self.verify_one(request).await.map(Response::new)
    }
}

impl Tokens {
    async fn mint_one(
        &self,
        caller: &Caller,
        message: v1::MintRequest,
        is_prefetch: bool,
    ) -> Result<v1::MintResponse, Status> {
        let requester = Requester {
            is_prefetch,
            ..requester(caller, &message.agent)?
        };
        let requested = parse_request(&self.0.replica, &message)?;
        self.0
            .replica
            .wait_for_min_revision(&message.min_revision)
            .await?;
        self.mint_with_permit(caller, requester, &requested, None)
            .await
    }

    /// Mints for an already parsed request, such as one from the OAuth endpoint.
    pub(crate) async fn mint_request(
        &self,
        caller: &Caller,
        requested: &TokenRequest,
    ) -> Result<v1::MintResponse, Status> {
        let requester = requester(caller, "")?;
        counted(
            self.mint_with_permit(caller, requester, requested, None)
                .await,
        )
    }

    /// Waits for a scheduler permit and mints, on behalf of `delegator` if given. A token in a
    /// status list is returned only once its record is synced.
    pub(crate) async fn mint_with_permit(
        &self,
        caller: &Caller,
        requester: Requester<'_>,
        requested: &TokenRequest,
        delegator: Option<Delegator<'_>>,
    ) -> Result<v1::MintResponse, Status> {
        let turn = self
            .0
            .scheduler
            .take_one(&caller.identity, &self.0.shedding)
            .await;
        let minted = self.sign(requester, requested, delegator)?;
        drop(turn);
        if minted.is_listed {
            // Boxed, because few tokens are listed and the timer would enlarge every future.
            let synced = Box::pin(synced_in_time(&self.0.minter, caller)).await;
            synced.map_err(|error| self.mint_refusal(&error))?;
        }
        Ok(minted.response)
    }

    /// Converts a mint error to a status. A check-only node reports `CHECK_ONLY` instead of
    /// `NO_ISSUER`, because it will never have a signing key.
    fn mint_refusal(&self, error: &MintError) -> Status {
        if matches!(error, MintError::NoSigningKey) && self.0.status.is_check_only() {
            return refuse(
                Code::Unavailable,
                ReasonCode::CHECK_ONLY,
                "this node is check-only: it checks tokens, but does not mint them",
                "try another node",
            );
        }
        mint_refusal(error)
    }

    /// Mints, for `delegator` if there is one.
    fn sign(
        &self,
        requester: Requester<'_>,
        requested: &TokenRequest,
        delegator: Option<Delegator<'_>>,
    ) -> Result<Signed, Status> {
        let transaction = requested.narrowed.transaction.as_ref();
        // A draining node would exit before the single-use token is redeemed.
        if transaction.is_some_and(|it| it.single_use) && self.0.status.draining.is_draining() {
            return Err(refuse(
                Code::Unavailable,
                ReasonCode::DRAINING,
                "this node is shutting down, so a single-use token from it could not be redeemed",
                "try another node",
            ));
        }
        let minted = self
            .0
            .minter
            .mint_for(requester, requested, delegator)
            .map_err(|error| self.mint_refusal(&error))?;
        let response = v1::MintResponse {
            token: minted.token,
            expires_at: minted.expires_at,
            expires_in: u32::try_from(minted.expires_in).unwrap_or(u32::MAX),
            token_id: minted.id.to_string(),
            consistency_token: self.0.replica.token_for(minted.revision),
            settling: self.0.status.is_settling(),
        };
        Ok(Signed {
            response,
            is_listed: minted.is_listed,
        })
    }
}

fn counted(minted: Result<v1::MintResponse, Status>) -> Result<v1::MintResponse, Status> {
    match &minted {
        Ok(_) => MINTS.increment(1),
        Err(status) => count_refusal(status),
    }
    minted
}

/// Counts a refused mint in the metrics, labelled by its reason code.
fn count_refusal(status: &Status) {
    counter!("chancery_mint_refusals_total", "reason" => reason_of(status)).increment(1);
}

/// The caller as a token requester. Fails unless it is an agent, and `named` is empty or its own
/// ID.
pub(crate) fn requester<'a>(caller: &'a Caller, named: &str) -> Result<Requester<'a>, Status> {
    let Identity::Agent { id, .. } = &caller.identity else {
        return Err(refuse(
            Code::PermissionDenied,
            ReasonCode::NOT_AN_AGENT,
            "only agents can mint tokens, and the caller is not an agent",
            "call with the key of a registered agent",
        ));
    };
    if !named.is_empty() && named != id.as_str() {
        return Err(refuse(
            Code::PermissionDenied,
            ReasonCode::OTHER_AGENT,
            "the `agent` field names an agent other than the caller",
            "leave `agent` empty, or call with that agent's key",
        ));
    }
    let Some(&key) = caller.evidence.key() else {
        return Err(refuse(
            Code::Unauthenticated,
            ReasonCode::NO_CERTIFICATE,
            "no client certificate was presented, so the token cannot be bound to a certificate",
            "present a client certificate in the TLS handshake",
        ));
    };
    Ok(Requester {
        agent: id,
        key,
        certificate: caller.certificate,
        certified: caller.certified.as_deref(),
        address: Some(caller.address),
        is_prefetch: false,
    })
}

pub(crate) fn certificate(bytes: &[u8]) -> Result<Option<CertificateThumbprint>, Status> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let bytes = bytes
        .try_into()
        .map_err(|_| parse::invalid("certificate_sha256", "expected 32 bytes, or none"))?;
    Ok(Some(CertificateThumbprint::from_bytes(bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stream_refusal::refusal;
    use tonic_types::StatusExt;

    #[test]
    fn a_node_that_cannot_record_a_mint_sends_the_client_to_another() {
        for why in [
            RecordError::Full,
            RecordError::Closed,
            RecordError::Unsynced,
        ] {
            let refusal = refusal(&mint_refusal(&why.into()));
            assert_eq!(refusal.code, i32::from(Code::Unavailable));
            assert_eq!(refusal.reason, "AUDIT_BEHIND");
            assert!(
                refusal.remedy.starts_with("try another node"),
                "{refusal:?}"
            );
        }
    }

    #[test]
    fn a_refusal_in_a_stream_has_the_same_details_as_a_status() {
        let refusal = refusal(&mint_refusal(&MintError::NoSigningKey));
        assert_eq!(refusal.code, i32::from(Code::Unavailable));
        assert_eq!(refusal.reason, "NO_ISSUER");
        assert_eq!(refusal.message, MintError::NoSigningKey.to_string());
        assert!(
            refusal.remedy.starts_with("try another node"),
            "{refusal:?}"
        );
        assert_eq!(refusal.retry_after, None);
    }

    #[test]
    fn a_mint_over_the_rate_is_refused_with_the_time_to_wait() {
        let wait = std::time::Duration::from_millis(250);
        let status = mint_refusal(&MintError::RateLimited { rate: 4, wait });
        assert_eq!(status.code(), Code::ResourceExhausted);
        let details = status.get_error_details();
        let delay = details.retry_info().and_then(|info| info.retry_delay);
        assert_eq!(delay, Some(wait));
        let refusal = refusal(&status);
        assert_eq!(refusal.reason, "RATE_LIMITED");
        assert_eq!(
            refusal.retry_after,
            prost_types::Duration::try_from(wait).ok()
        );
    }
}
