//! Forwards an operator's request to the member that it is about, over the peer connection. The
//! forwarding node authorizes the operator. A member gains nothing by sending such a request
//! itself: it already has the cluster's state, and only the root CA can sign a server certificate.

use std::{
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use chancery_consensus::{PeerContext, PeerHandler, SendError};
use chancery_credential::NodeNumber;
use chancery_server_listener::caller::refuse;
use chancery_server_replica::Replica;
use chancery_wire::{
    peer::{ForwardRequest, ForwardResponse, forward_request::Call},
    reasons::ReasonCode,
    v1,
};
use prost::Message;
use tokio::runtime::Handle;
use tonic::{Code, Status};

use super::{core_queries::decode, this_node::ThisNode};

pub(super) const TIMEOUT: Duration = Duration::from_secs(3);

/// Answers the requests that other members forward, once the API has started.
#[derive(Default)]
pub struct ForwardedRequests(OnceLock<(Weak<ThisNode>, Handle)>);

impl ForwardedRequests {
    /// Starts answering forwarded requests. Keeps only a weak reference to `node`, to avoid a cycle
    /// through the consensus layer.
    pub(crate) fn serve(&self, node: &Arc<ThisNode>, runtime: Handle) {
        self.0.get_or_init(|| (Arc::downgrade(node), runtime));
    }
}

#[tonic::async_trait]
impl PeerHandler<ForwardRequest> for ForwardedRequests {
    async fn handle(
        &self,
        _: PeerContext<'_>,
        request: ForwardRequest,
    ) -> Result<ForwardResponse, Status> {
        let not_serving = || Status::unavailable("the node is starting or stopping");
        let (node, runtime) = self.0.get().ok_or_else(not_serving)?;
        let node = node.upgrade().ok_or_else(not_serving)?;
        let call = request.call.ok_or_else(|| Status::unimplemented(""))?;
        let answering = runtime.spawn(async move {
            match call {
                Call::ListActivity(_) | Call::ListSpending(_) | Call::UsualLimit(_) => {
                    node.core_queries.answer(call).await
                }
                Call::Inspect(_) => node
                    .inspect()
                    .await
                    .map(|response| response.encode_to_vec()),
                Call::ListVerifierUses(_) => {
                    Ok(node.core_queries.calls.uses.listed().encode_to_vec())
                }
                Call::DrainOauth(_) => {
                    Ok((node.callers.oauth_drain().request().as_millis() as u64).encode_to_vec())
                }
                Call::ProveMint(token) => Ok(node.proofs.prove_here(&token).await?.encode_to_vec()),
                Call::GetCheckpoint(request) => Ok(node
                    .proofs
                    .checkpoint_here(decode(&request)?)
                    .await?
                    .encode_to_vec()),
                Call::ListDependentClients(_) => Ok(node.dependent_clients().encode_to_vec()),
                Call::RenewCertificate(chain) => {
                    let renewed = node.renew_certificate(chain).await;
                    renewed.map(|response| response.encode_to_vec())
                }
            }
        });
        let response = answering.await.map_err(|_| not_serving())??.into();
        Ok(ForwardResponse { response })
    }
}

impl ThisNode {
    /// Handles `InspectNode` locally, or forwards it to the member `number`.
    pub(super) async fn inspect_member(
        &self,
        number: u64,
    ) -> Result<v1::InspectNodeResponse, Status> {
        match self.other_member(number) {
            Some(node) => forward(&self.replica, node, Call::Inspect(true), TIMEOUT).await,
            None => self.inspect().await,
        }
    }

    /// Handles `ListDependentClients` locally, or forwards it to the member `number`.
    pub(super) async fn dependent_clients_of(
        &self,
        number: u64,
    ) -> Result<v1::ListDependentClientsResponse, Status> {
        match self.other_member(number) {
            Some(node) => {
                forward(
                    &self.replica,
                    node,
                    Call::ListDependentClients(true),
                    TIMEOUT,
                )
                .await
            }
            None => Ok(self.dependent_clients()),
        }
    }

    /// Handles `RenewMemberCertificate` locally, or forwards it to the member `number`.
    pub(super) async fn renew_certificate_of(
        &self,
        number: u64,
        chain: String,
    ) -> Result<v1::RenewCertificateResponse, Status> {
        match self.other_member(number) {
            Some(node) => {
                forward(&self.replica, node, Call::RenewCertificate(chain), TIMEOUT).await
            }
            None => self.renew_certificate(chain).await,
        }
    }

    fn other_member(&self, number: u64) -> Option<NodeNumber> {
        (number != 0 && number != self.replica.consensus.node().0).then_some(NodeNumber(number))
    }
}

/// Sends a call to another member, and decodes its response.
pub(crate) async fn forward<T: Message + Default>(
    replica: &Replica,
    node: NodeNumber,
    call: Call,
    timeout: Duration,
) -> Result<T, Status> {
    let request = ForwardRequest {
        from: 0,
        call: Some(call),
    };
    let own = replica.consensus.node();
    let (reason, why, remedy) = match replica.consensus.send(node, request, timeout).await {
        Ok(ForwardResponse { response }) => {
            return T::decode(&*response).map_err(|error| Status::internal(error.to_string()));
        }
        Err(SendError::Status(status))
            if matches!(status.code(), Code::InvalidArgument | Code::NotFound) =>
        {
            return Err(status);
        }
        Err(error) => (
            ReasonCode::MEMBER_UNREACHABLE,
            error.to_string(),
            "check that the node is running, and that its peer address is reachable",
        ),
    };
    let message = format!("node {own} cannot forward the request to node {node}: {why}");
    Err(refuse(Code::FailedPrecondition, reason, message, remedy))
}
