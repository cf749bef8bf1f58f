//! The kinds of messages. Each is a unary method of `PeerService` whose request has a field `from`.
//! A new kind needs a line here, and a method in `peer_service/service.rs` that dispatches it.

use chancery_credential::NodeNumber;
use chancery_wire::peer::{self as pb, peer_service_client::PeerServiceClient};
use futures::{FutureExt as _, future::BoxFuture};
use tonic::{Request, Response, Status, transport::Channel};

/// A request that one member sends to another.
pub trait PeerMessage: Sized + Send + 'static {
    /// What the receiver returns.
    type Response: Send + 'static;

    /// The node that the message claims to come from.
    fn sender(&self) -> NodeNumber;

    /// Sets the sender. [`Consensus::send`](crate::Consensus::send) does this.
    fn set_sender(&mut self, sender: NodeNumber);

    /// Calls the gRPC method that carries this kind.
    fn call(
        client: PeerServiceClient<Channel>,
        request: Request<Self>,
    ) -> BoxFuture<'static, Result<Response<Self::Response>, Status>>;
}

macro_rules! peer_messages {
    ($($method:ident($request:ident) -> $response:ident;)*) => {$(
        impl PeerMessage for pb::$request {
            type Response = pb::$response;

            fn sender(&self) -> NodeNumber {
                NodeNumber(self.from)
            }

            fn set_sender(&mut self, sender: NodeNumber) {
                self.from = sender.0;
            }

            fn call(
                mut client: PeerServiceClient<Channel>,
                request: Request<Self>,
            ) -> BoxFuture<'static, Result<Response<Self::Response>, Status>> {
                async move { client.$method(request).await }.boxed()
            }
        }
    )*};
}

peer_messages! {
    fetch_shared_keys(FetchSharedKeysRequest) -> FetchSharedKeysResponse;
    find_calls(FindCallsRequest) -> FindCallsResponse;
    find_preview(FindPreviewRequest) -> FindPreviewResponse;
    find_status_list(FindStatusListRequest) -> FindStatusListResponse;
    forward(ForwardRequest) -> ForwardResponse;
    get_handovers(GetHandoversRequest) -> GetHandoversResponse;
    list_log_files(ListLogFilesRequest) -> ListLogFilesResponse;
    read_calls(ReadCallsRequest) -> ReadCallsResponse;
    read_log_file(ReadLogFileRequest) -> ReadLogFileResponse;
    read_spending(ReadSpendingRequest) -> ReadSpendingResponse;
    redeem(RedeemRequest) -> RedeemResponse;
    share_activity(ShareActivityRequest) -> ShareActivityResponse;
    store_calls(StoreCallsRequest) -> StoreCallsResponse;
    tail_log(TailLogRequest) -> TailLogResponse;
}
