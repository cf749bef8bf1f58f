//! Fetching a status list at any node. Only the node that minted the tokens knows which index
//! belongs to which token, so other nodes ask that node. After its removal, they ask the voters,
//! which have copies of its issuance log.

use std::time::Duration;

use chancery_consensus::{Consensus, PeerContext, PeerHandler, SendError};
use chancery_credential::{NodeNumber, Revision, SigningKeyNumber, StatusListId};
use chancery_wire::peer as pb;
use futures::{StreamExt as _, stream::FuturesUnordered};
use thiserror::Error;
use tonic::Status;

use super::{StatusList, StatusLists, Tokens, inherited::Departed};

/// No node that knows the tokens of a list returned the list.
#[derive(Debug, Error)]
#[error("the status list of the tokens that node {node} minted is unavailable: {why}")]
pub struct FetchError {
    node: NodeNumber,
    why: String,
}

impl StatusLists {
    /// Gets a list from a node that knows its tokens, which may be this one. `None`: no node knows
    /// an unexpired token of the list, or this node's view does not know its signing key yet.
    ///
    /// # Errors
    /// [`FetchError`].
    pub async fn fetch(
        &self,
        consensus: &Consensus,
        list: StatusListId,
        timeout: Duration,
    ) -> Result<Option<StatusList>, FetchError> {
        let Some(signing_key) = consensus.view().signing_key(list.issuer) else {
            return Ok(None);
        };
        let node = signing_key.node;
        let departed = consensus.read_state(|state| Departed::of(state, node));
        let found = match self
            .tokens(node == consensus.node(), departed.as_ref())
            .await
        {
            Some(tokens) => {
                let made = self.make(list, tokens, consensus.view()).await;
                made.map_err(ToOwned::to_owned)
            }
            None => {
                let mut asked = vec![node];
                if departed.is_some_and(|departed| departed.is_removed()) {
                    let members = consensus.status().members.into_iter();
                    let voters =
                        members.filter(|member| member.voter && member.number != consensus.node());
                    asked = voters.map(|voter| voter.number).collect();
                }
                let answer = ask_all(consensus, asked, list, timeout).await;
                answer.map_err(|error| error.to_string())
            }
        };
        found.map_err(|why| FetchError { node, why })
    }

    /// The tokens of this node, or of a departed one whose log this node has.
    async fn tokens(&self, is_own: bool, departed: Option<&Departed>) -> Option<Tokens> {
        match is_own {
            true => Some(Tokens::Own),
            false => self.inherited.of(departed?).await.map(Tokens::Inherited),
        }
    }
}

/// The first list that one of `nodes` returns. `None` only if all have answered without one.
async fn ask_all(
    consensus: &Consensus,
    nodes: Vec<NodeNumber>,
    list: StatusListId,
    timeout: Duration,
) -> Result<Option<StatusList>, SendError> {
    let mut answers = FuturesUnordered::new();
    for node in nodes {
        answers.push(ask(consensus, node, list, timeout));
    }
    let mut outcome = Ok(None);
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(Some(list)) => return Ok(Some(list)),
            Ok(None) => {}
            Err(error) => outcome = Err(error),
        }
    }
    outcome
}

async fn ask(
    consensus: &Consensus,
    node: NodeNumber,
    list: StatusListId,
    timeout: Duration,
) -> Result<Option<StatusList>, SendError> {
    let request = pb::FindStatusListRequest {
        issuer: list.issuer.0,
        number: list.number,
        ..pb::FindStatusListRequest::default()
    };
    let response = consensus.send(node, request, timeout).await?;
    Ok(response.list.map(|list| StatusList {
        revision: Revision(list.revision),
        compressed: list.compressed,
    }))
}

#[tonic::async_trait]
impl PeerHandler<pb::FindStatusListRequest> for StatusLists {
    async fn handle(
        &self,
        context: PeerContext<'_>,
        request: pb::FindStatusListRequest,
    ) -> Result<pb::FindStatusListResponse, Status> {
        let list = StatusListId {
            issuer: SigningKeyNumber(request.issuer),
            number: request.number,
        };
        // A key that this node does not know yet cannot be a removed node's.
        let node = (context.view().signing_key(list.issuer))
            .map_or(context.to, |signing_key| signing_key.node);
        let departed = context.read_state(|state| Departed::of(state, node));
        let made = match self.tokens(node == context.to, departed.as_ref()).await {
            Some(tokens) => self.make(list, tokens, context.view()).await,
            None => Ok(None),
        };
        let list = made
            .map_err(Status::unavailable)?
            .map(|list| pb::StatusList {
                revision: list.revision.0,
                compressed: list.compressed,
            });
        Ok(pb::FindStatusListResponse { list })
    }
}
