//! Redeems single-use tokens. Any node validates the token, and the node that minted it marks it as
//! used.

use std::time::Duration;

use chancery_enforcement::Rejected;
use chancery_revocation::SignedToken;
use chancery_server_listener::caller::refuse;
use chancery_server_minting::tokens::Redeemed;
use chancery_wire::reasons::{self, ReasonCode};
use tonic::{Code, Status};

use crate::tokens::Tokens;

/// How long the node that minted a token may take to answer.
const PEER_TIMEOUT: Duration = Duration::from_millis(1_500);

impl Tokens {
    /// Redeems a valid single-use token. The inner `Ok(true)` means that another node had to be
    /// asked. In that case, validate the token again, because it may have been revoked in the
    /// meantime.
    pub(super) async fn redeem_valid(
        &self,
        signed: &SignedToken,
        attempt: [u8; 32],
    ) -> Result<Result<bool, Rejected>, Status> {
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
                ReasonCode::OWNER_UNREACHABLE,
                format!("cannot determine whether the single-use token was already used: {error}"),
                "send the same request again, or have the agent mint a new token",
            )
        })?;
        Ok(match used.redeemed {
            Redeemed::Accepted => Ok(used.was_remote),
            Redeemed::Used => Err(Rejected::NotRedeemed(reasons::USED_BEFORE.to_owned())),
            Redeemed::Void => Err(Rejected::NotRedeemed(reasons::VOID.to_owned())),
        })
    }
}
