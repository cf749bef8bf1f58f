//! Redeeming a single-use token at any node. Only the process that minted the token knows whether
//! it was used, so other nodes ask that process.

use std::time::Duration;

use chancery_authority::NO_NODE;
use chancery_consensus::{Consensus, PeerContext, PeerHandler};
use chancery_credential::{NodeNumber, TokenId};
use chancery_revocation::Clock;
use chancery_wire::peer::{self as pb, redeem_response::Outcome};
use thiserror::Error;
use tonic::Status;

use super::{Redeemed, SingleUse, token_ids};

/// The result of one use of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Redemption {
    /// The response of the process that minted the token.
    pub redeemed: Redeemed,
    /// Whether another node was asked, which takes a round trip.
    pub was_remote: bool,
}

/// The node that minted a token did not respond, so it is not known whether the token was used.
/// The same attempt can be repeated.
#[derive(Debug, Error)]
#[error("node {node}, which minted the token, did not respond: {why}")]
pub struct RedeemError {
    node: NodeNumber,
    why: String,
}

impl<C: Clock> SingleUse<C> {
    /// Redeems a token at the node that minted it, which may be this one.
    ///
    /// # Errors
    /// [`RedeemError`].
    pub async fn redeem_at_issuer(
        &self,
        consensus: &Consensus,
        token: TokenId,
        attempt: [u8; 32],
        timeout: Duration,
    ) -> Result<Redemption, RedeemError> {
        let node_of = |key| consensus.view().signing_key(key).map(|key| key.node);
        let minted_at = match node_of(token.issuer()) {
            Some(NO_NODE) => node_of(token_ids::process_key(token)),
            node => node,
        };
        let (redeemed, was_remote) = match minted_at {
            None | Some(NO_NODE) => (Redeemed::Void, false),
            Some(node) if node == consensus.node() => (self.redeem(&token, attempt), false),
            Some(node) => (ask(consensus, node, token, attempt, timeout).await?, true),
        };
        Ok(Redemption {
            redeemed,
            was_remote,
        })
    }
}

async fn ask(
    consensus: &Consensus,
    node: NodeNumber,
    token: TokenId,
    attempt: [u8; 32],
    timeout: Duration,
) -> Result<Redeemed, RedeemError> {
    let failed = |why: String| RedeemError { node, why };
    let request = pb::RedeemRequest {
        token: token.as_bytes().to_vec().into(),
        attempt: attempt.to_vec().into(),
        ..pb::RedeemRequest::default()
    };
    let response = consensus.send(node, request, timeout).await;
    let response = response.map_err(|error| failed(error.to_string()))?;
    match response.outcome() {
        Outcome::Accepted => Ok(Redeemed::Accepted),
        Outcome::Used => Ok(Redeemed::Used),
        Outcome::Void => Ok(Redeemed::Void),
        Outcome::Unspecified => Err(failed(
            "the node runs a different release, and its response was not understood".to_owned(),
        )),
    }
}

#[tonic::async_trait]
impl<C: Clock + Send + Sync + 'static> PeerHandler<pb::RedeemRequest> for SingleUse<C> {
    async fn handle(
        &self,
        context: PeerContext<'_>,
        request: pb::RedeemRequest,
    ) -> Result<pb::RedeemResponse, Status> {
        context.require_read_lease()?;
        let token = TokenId::try_from(&*request.token);
        let attempt = <[u8; 32]>::try_from(&*request.attempt);
        let (Ok(token), Ok(attempt)) = (token, attempt) else {
            return Err(Status::invalid_argument(
                "the token id must have 16 bytes, and the attempt id 32 bytes",
            ));
        };
        let outcome = match self.redeem(&token, attempt) {
            Redeemed::Accepted => Outcome::Accepted,
            Redeemed::Used => Outcome::Used,
            Redeemed::Void => Outcome::Void,
        };
        Ok(pb::RedeemResponse {
            outcome: outcome.into(),
        })
    }
}
