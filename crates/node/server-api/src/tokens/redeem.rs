//! Redeems single-use tokens. Any node validates the token, and the node that minted it marks it as
//! used.

use std::time::Duration;

use chancery_credential::{Audience, SecretHash, UnverifiedToken};
use chancery_revocation::{Possession, SignedToken};
use chancery_server_listener::caller::{Caller, refuse};
use chancery_server_minting::tokens::Redeemed;
use chancery_server_replica::parse;
use chancery_wire::v1;
use tonic::{Code, Status};

use super::{Tokens, certificate, dpop, restrictions::transaction};
use crate::revocation::checker::CheckOutcome;

/// How long the node that minted a token may take to answer.
const PEER_TIMEOUT: Duration = Duration::from_millis(1_500);

impl Tokens {
    pub(super) async fn redeem_one(
        &self,
        caller: &Caller,
        message: v1::RedeemRequest,
    ) -> Result<v1::VerifyResponse, Status> {
        let audience: Audience = parse::field("audience", &message.audience)?;
        self.0.checker.may_check(caller, &audience).await?;
        let read = |message| transaction("transaction", message);
        let sent = message.transaction.map(read).transpose()?;
        let token = &message.token;
        let certificate = certificate(&message.certificate_sha256)?;
        let key = dpop::verify_for_service(&self.0.replica, message.key_proof.as_ref(), token)?;
        // The token itself says whether it is single-use. It is verified below.
        let unverified = UnverifiedToken::parse(token);
        let own = unverified.as_ref().ok();
        let own = own.and_then(|token| token.claims().restrictions().transaction.as_ref());
        let counts_once = own.is_some_and(|own| own.single_use);
        let possession = Possession {
            certificate,
            key,
            transaction: sent.as_ref(),
            svid: false,
            redeems: true,
        };
        drop(
            self.0
                .scheduler
                .take_one(&caller.identity, &self.0.shedding)
                .await,
        );
        let judge = || {
            self.0
                .checker
                .validate_token(token, Some(audience.clone()), Some(possession))
        };
        let judgement = judge().await?;
        let CheckOutcome::Valid(signed, _) = &judgement else {
            return Ok(self.verified(judgement));
        };
        if !counts_once {
            return Ok(self.verified(judgement));
        }
        let judgement = match self
            .redeem_valid(signed, attempt(caller, &message.attempt)?)
            .await?
        {
            Ok(true) => judge().await?,
            Ok(false) => judgement,
            Err((code, why)) => CheckOutcome::Refused(code, why.to_owned()),
        };
        Ok(self.verified(judgement))
    }

    /// Redeems a valid single-use token. The inner error is the reason code and message of a
    /// refusal. The inner `Ok(true)` means that another node had to be asked. In that case,
    /// validate the token again, because it may have been revoked in the meantime.
    pub(crate) async fn redeem_valid(
        &self,
        signed: &SignedToken,
        attempt: [u8; 32],
    ) -> Result<Result<bool, (&'static str, &'static str)>, Status> {
        let used = (self.0.minter.single_use)
            .redeem_at_issuer(
                &self.0.replica.consensus,
                signed.claims().jti,
                attempt,
                PEER_TIMEOUT,
            )
            .await;
        let used = used.map_err(|error| {
            refuse(
                Code::Unavailable,
                "OWNER_UNREACHABLE",
                format!("cannot determine whether the single-use token was already used: {error}"),
                "send the same request again, or have the agent mint a new token",
            )
        })?;
        Ok(match used.redeemed {
            Redeemed::Accepted => Ok(used.was_remote),
            Redeemed::Used => Err((
                "USED_BEFORE",
                "the single-use token was already used: mint a new token for each request",
            )),
            Redeemed::Void => Err((
                "VOID",
                "the single-use token is no longer valid, because the node that minted it has \
                 stopped or restarted: mint a new token",
            )),
        })
    }
}

/// The id of a redemption attempt: equal across retries, and different for each service.
fn attempt(caller: &Caller, random: &[u8]) -> Result<[u8; 32], Status> {
    if random.len() != 16 {
        return Err(parse::invalid("attempt", "expected 16 random bytes"));
    }
    let text = format!("{} {}", hex::encode(random), caller.identity);
    Ok(*SecretHash::of_secret(&text).as_bytes())
}
