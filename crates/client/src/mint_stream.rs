//! Many mints over one stream: one authentication, answers in request order.

use std::{collections::VecDeque, sync::Arc};

use chancery_wire::v1::{
    self, MintRequest, MintStreamResponse, mint_stream_response::Outcome,
    token_service_client::TokenServiceClient,
};
use futures::Stream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming, transport::Channel};

use crate::{
    call::{Idempotence, call},
    client::Minted,
    endpoints::{Endpoints, Node},
    error::{Error, Refusal},
    membership::Announcements,
    retry::RetryPolicy,
    tenant,
    trace::TraceSource,
};

/// How many requests can be queued before [`MintStream::send`] waits.
const WINDOW: usize = 128;

/// The responses of a mint stream. What they announce about the members is passed on.
pub(crate) struct Responses {
    stream: Streaming<v1::MintStreamResponse>,
    announcements: Arc<Announcements>,
}

impl Responses {
    pub(crate) async fn open(
        channel: Channel,
        announcements: Arc<Announcements>,
        requests: impl Stream<Item = v1::MintStreamRequest> + Send + 'static,
    ) -> Result<Self, Status> {
        let opened = TokenServiceClient::new(channel)
            .mint_stream(requests)
            .await?;
        Ok(Self {
            stream: opened.into_inner(),
            announcements,
        })
    }

    pub(crate) async fn message(&mut self) -> Result<Option<MintStreamResponse>, Status> {
        Ok(self
            .stream
            .message()
            .await?
            .inspect(|response| self.announcements.receive(response.members_version)))
    }
}

/// An open stream of mints at one node. The stream ends if the node is lost or the caller is no
/// longer authorized. You can then open a new stream without any clean-up. After a response that is
/// marked [`settling`](Minted::settling), you can open a new stream to reach another node.
pub struct MintStream {
    endpoints: Arc<Endpoints>,
    node: Arc<Node>,
    requests: mpsc::Sender<v1::MintStreamRequest>,
    answers: Responses,
    next: u64,
    trace: TraceSource,
    tenant: Option<Arc<str>>,
    /// The tenant of each request that has no answer yet, oldest first.
    requested_tenants: VecDeque<Option<String>>,
}

impl MintStream {
    pub(crate) async fn open(
        endpoints: &Arc<Endpoints>,
        retry: RetryPolicy,
        trace: TraceSource,
        tenant: Option<Arc<str>>,
    ) -> Result<Self, Error> {
        let opened = call(
            endpoints,
            retry,
            Idempotence::Repeatable,
            |node: Arc<Node>, _| {
                let (channel, announcements) = (node.channel.clone(), node.announcements.clone());
                async move {
                    let (requests, receiver) = mpsc::channel(WINDOW);
                    let receiver = ReceiverStream::new(receiver);
                    let answers = Responses::open(channel, announcements, receiver).await?;
                    Ok(tonic::Response::new((requests, answers)))
                }
            },
        )
        .await?;
        let (node, (requests, answers)) = opened;
        Ok(Self {
            endpoints: endpoints.clone(),
            node,
            requests,
            answers,
            next: 0,
            trace,
            tenant,
            requested_tenants: VecDeque::new(),
        })
    }

    /// Sends a request and returns its sequence number. This waits while too many requests are
    /// outstanding, so call [`Self::receive`] between sends.
    ///
    /// # Errors
    /// [`Error::StreamEnded`].
    pub async fn send(&mut self, request: MintRequest) -> Result<u64, Error> {
        let sequence = self.next;
        self.next += 1;
        let request = self.endpoints.seen.add_to_mint(request).0;
        let request = tenant::request_for(self.tenant.as_deref(), request);
        let tenant = request.tenant.clone();
        self.requests
            .send(v1::MintStreamRequest {
                sequence,
                request: Some(request),
                traceparent: self
                    .trace
                    .current()
                    .as_deref()
                    .unwrap_or_default()
                    .to_owned(),
            })
            .await
            .map_err(|_| Error::StreamEnded("the node closed the stream".to_owned()))?;
        self.requested_tenants.push_back(tenant);
        Ok(sequence)
    }

    /// The next answer, in the order of the requests: its sequence number, and the token or the
    /// refusal. A refusal does not end the stream.
    ///
    /// # Errors
    /// When the stream ended.
    pub async fn receive(&mut self) -> Result<(u64, Result<Minted, Refusal>), Error> {
        let answer = self
            .answers
            .message()
            .await
            .map_err(|status| match status.code() {
                Code::Unavailable | Code::Unknown | Code::Cancelled => {
                    Error::StreamEnded(status.message().to_owned())
                }
                _ => Error::Refused(Refusal::of(&status)),
            })?
            .ok_or_else(|| Error::StreamEnded("the node closed the stream".to_owned()))?;
        let tenant = self.requested_tenants.pop_front().flatten();
        let outcome = match answer.outcome {
            Some(Outcome::Response(response)) => {
                self.endpoints.minted(&self.node, &response);
                tenant::checked(tenant.as_deref(), response)
            }
            Some(Outcome::Refusal(refusal)) => Err(self.endpoints.check_refusal(Refusal {
                code: Code::from_i32(refusal.code),
                reason: refusal.reason,
                cause: refusal.cause,
                message: refusal.message,
                remedy: refusal.remedy,
                retry_after: refusal.retry_after.and_then(|delay| delay.try_into().ok()),
            })),
            _ => {
                return Err(Error::StreamEnded(
                    "the node uses a newer protocol than this SDK".to_owned(),
                ));
            }
        };
        Ok((answer.sequence, outcome))
    }
}

impl std::fmt::Debug for MintStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MintStream")
            .field("sent", &self.next)
            .finish_non_exhaustive()
    }
}
