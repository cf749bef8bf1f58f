//! gRPC `Verify` and `Redeem`.

use std::sync::Arc;

use chancery_check_api::Stated;
use chancery_credential::{Audience, Scopes, SecretHash};
use chancery_enforcement::{BindingCheck, IncomingCall, Rejected};
use chancery_revocation::{Possession, SignedToken, Standing};
use chancery_server_listener::caller::Caller;
use chancery_server_replica::parse;
use chancery_wire::v1::{self, verify_response::Verdict};
use tonic::{Request, Status};

use super::access::Access;
use crate::{
    revocation::checker,
    split,
    tokens::{Tokens, certificate, dpop, restrictions::transaction},
};

/// A request to decide one call.
struct Question<'a> {
    caller: &'a Caller,
    access: Access,
    audience: Audience,
    token: &'a str,
    possession: Possession<'a>,
    call: IncomingCall<'a>,
    /// The `attempt` of a `RedeemRequest`.
    attempt: &'a [u8],
}

type Decision = Result<(Arc<SignedToken>, Standing), Rejected>;

impl Tokens {
    pub(crate) async fn verify_one(
        &self,
        request: Request<v1::VerifyRequest>,
    ) -> Result<v1::VerifyResponse, Status> {
        let call = call_of(&request, "verify")?;
        let (caller, message) = split(request)?;
        let audience: Audience = parse::field("audience", &message.audience)?;
        let access = self.access(&caller, &audience).await?;
        let possession = Possession {
            certificate: certificate(&message.certificate_sha256)?,
            ..Possession::default()
        };
        let replica = &self.0.replica;
        replica.wait_for_min_revision(&message.min_revision).await?;
        self.0.calls.uses.introspected(&caller.identity);
        let question = Question {
            caller: &caller,
            access,
            audience,
            token: &message.token,
            possession,
            call,
            attempt: &[],
        };
        self.answer(&question).await
    }

    pub(crate) async fn redeem_one(
        &self,
        request: Request<v1::RedeemRequest>,
    ) -> Result<v1::VerifyResponse, Status> {
        let call = call_of(&request, "redeem")?;
        let (caller, message) = split(request)?;
        let audience: Audience = parse::field("audience", &message.audience)?;
        let access = self.access(&caller, &audience).await?;
        let read = |message| transaction("transaction", message);
        let sent = message.transaction.map(read).transpose()?;
        let (token, proof) = (&message.token, message.key_proof.as_ref());
        let key = match dpop::verify_for_service(&self.0.replica, proof, token)? {
            Ok(key) => key,
            Err(error) => {
                let signed = self.0.checker.signed_for(token, &audience);
                let claims = signed.as_ref().map(|signed| &**signed.claims());
                let rejected = Rejected::InvalidProof(error);
                (access.record(&self.0.calls, &audience, claims, &call, Some(&rejected))).await;
                return Err(dpop::invalid_proof(&error));
            }
        };
        let possession = Possession {
            certificate: certificate(&message.certificate_sha256)?,
            key,
            transaction: sent.as_ref(),
            svid: false,
            redeems: true,
        };
        let question = Question {
            caller: &caller,
            access,
            audience,
            token,
            possession,
            call,
            attempt: &message.attempt,
        };
        self.answer(&question).await
    }

    /// The audience may just have been assigned to the caller through another node. So if the
    /// lookup fails, this waits for the node to catch up, and tries again.
    async fn access(&self, caller: &Caller, audience: &Audience) -> Result<Access, Status> {
        let (replica, key) = (&self.0.replica, caller.evidence.key());
        let find = || {
            Access::of(
                replica.consensus.directory(),
                &caller.identity,
                key,
                audience,
            )
        };
        let found = replica.find(find).await?;
        found.ok_or_else(|| self.0.checker.other_audience(caller, audience))
    }

    /// Decides the call, and records it.
    async fn answer(&self, question: &Question<'_>) -> Result<v1::VerifyResponse, Status> {
        let Question {
            access,
            audience,
            call,
            ..
        } = question;
        let (context, identity) = (&self.0, &question.caller.identity);
        // The permit only enforces fair ordering. It is released before any wait for a read lease.
        drop((context.scheduler.take_one(identity, &context.shedding)).await);
        let (replica, calls) = (&context.replica, &context.calls);
        Ok(match self.decide(question).await? {
            Ok((token, standing)) => {
                let claims = token.claims();
                (access.record(calls, audience, Some(claims), call, None)).await;
                v1::VerifyResponse {
                    verdict: Verdict::Valid.into(),
                    claims: Some(checker::claims(claims, token.key_id().to_string())),
                    consistency_token: replica.token_for(standing.revision),
                    age_ms: u64::try_from(standing.age.as_millis()).unwrap_or(u64::MAX),
                    ..v1::VerifyResponse::default()
                }
            }
            Err(rejected) => {
                // Validation has cached the token if its signature verified.
                let signed = context.checker.signed(question.token);
                let claims = signed.as_ref().map(|signed| &**signed.claims());
                let claims = claims.filter(|claims| claims.aud == *audience);
                (access.record(calls, audience, claims, call, Some(&rejected))).await;
                v1::VerifyResponse {
                    verdict: Verdict::Refused.into(),
                    reason: rejected.code().to_owned(),
                    message: rejected.to_string(),
                    consistency_token: replica.token_for(replica.consensus.view().revision()),
                    age_ms: replica.age_ms().unwrap_or(u64::MAX),
                    ..v1::VerifyResponse::default()
                }
            }
        })
    }

    async fn decide(&self, question: &Question<'_>) -> Result<Decision, Status> {
        let (context, caller) = (&self.0, question.caller);
        let validate = async || {
            let (audience, possession) = (question.audience.clone(), question.possession);
            let judged =
                (context.checker).validate(question.token, Some(audience), Some(possession));
            Ok::<_, Status>(judged.await?.map_err(Rejected::Refused))
        };
        let validated = validate().await?;
        let Ok((token, _)) = &validated else {
            return Ok(validated);
        };
        let decision = question.access.decide(
            &context.calls,
            &caller.identity,
            token.claims(),
            &Scopes::default(),
            &question.call,
            BindingCheck::Validated,
        );
        match decision {
            Err(rejected) => return Ok(Err(rejected)),
            Ok(allowed) if !allowed.must_redeem => return Ok(validated),
            Ok(_) => {}
        }
        // Boxed, because few calls need this large future.
        let redeemed = Box::pin(self.redeem_valid(token, attempt(caller, question.attempt)?));
        match redeemed.await? {
            Ok(true) => Box::pin(validate()).await,
            Ok(false) => Ok(validated),
            Err(rejected) => Ok(Err(rejected)),
        }
    }
}

/// The call that a request asks about. The node does not learn which method of the service was
/// called, so the call log shows `method` instead.
fn call_of<T>(request: &Request<T>, method: &'static str) -> Result<IncomingCall<'static>, Status> {
    let stated = Stated::read(request.metadata().as_ref());
    let stated = stated.map_err(|why| parse::invalid("metadata", why))?;
    Ok(IncomingCall {
        method,
        ..stated.call()
    })
}

/// The id of a redemption attempt: equal across retries, and different for each service.
fn attempt(caller: &Caller, random: &[u8]) -> Result<[u8; 32], Status> {
    if random.len() != 16 {
        return Err(parse::invalid("attempt", "expected 16 random bytes"));
    }
    let text = format!("{} {}", hex::encode(random), caller.identity);
    Ok(*SecretHash::of_secret(&text).as_bytes())
}
