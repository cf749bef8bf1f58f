//! The service behind the test listener. Its responses name the caller, and it sends its events to
//! the test.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use chancery_server_listener::caller::{Caller, Connection, Identity, oauth_refusal};
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body::{Body as HttpBody, Frame};
use tokio::sync::{Notify, mpsc};
use tonic::body::Body;

/// An event of the service.
#[derive(Debug, PartialEq, Eq)]
pub enum ServiceEvent {
    /// A request reached the service, from this caller and for this path.
    Reached(String, String),
    /// The service read these frames of a request. Holds the error code if reading then failed.
    Read(Vec<Bytes>, Option<tonic::Code>),
    /// The body of its response was dropped before it had ended.
    Dropped,
}

/// A fake service for testing the listener. It reads a unary request to its end, and then answers.
/// A streaming call gets one message and then nothing. `MintStream` instead echoes its input, or is
/// handled like a unary request if the caller is an agent's instance.
///
/// `AgentService/List` and `/oauth/revoke` wait until the test notifies `answer`. Before it waits,
/// `/oauth/revoke` authenticates the key in its `x-key` header, as a client assertion would.
#[derive(Clone)]
pub struct Probe {
    pub events: mpsc::UnboundedSender<ServiceEvent>,
    pub answer: Arc<Notify>,
}

impl Probe {
    pub async fn serve(self, request: Request<Body>) -> Result<Response<Body>, Infallible> {
        let caller = request
            .extensions()
            .get::<Caller>()
            .expect("no caller")
            .clone();
        let path = request.uri().path().to_owned();
        self.report(ServiceEvent::Reached(
            caller.identity.to_string(),
            path.clone(),
        ));
        let mut response = match path.rsplit('/').next().unwrap() {
            "Watch" | "ServerReflectionInfo" => {
                Response::new(Body::new(Idle::new(self.events.clone())))
            }
            "MintStream"
                if matches!(
                    caller.identity,
                    Identity::Agent {
                        instance: Some(_),
                        ..
                    }
                ) =>
            {
                self.read(request.into_body()).await
            }
            "MintStream" => Response::new(request.into_body()),
            "List" => {
                self.answer.notified().await;
                Response::new(Body::empty())
            }
            "revoke" if request.headers().contains_key("x-key") => {
                self.authenticate(&caller, request.into_parts().0).await
            }
            _ => self.read(request.into_body()).await,
        };
        let headers = response.headers_mut();
        headers.insert(
            "x-caller",
            HeaderValue::from_str(&caller.identity.to_string()).unwrap(),
        );
        headers.insert(
            "x-retried",
            HeaderValue::from_static(if caller.retried { "yes" } else { "no" }),
        );
        if let Some(certificate) = caller.certificate {
            headers.insert(
                "x-certificate",
                HeaderValue::from_str(&certificate.to_string()).unwrap(),
            );
        }
        Ok(response)
    }

    async fn authenticate(&self, caller: &Caller, head: http::request::Parts) -> Response<Body> {
        let mut connection = head.extensions.get::<Connection>().unwrap().clone();
        connection.asserted = Some(head.headers["x-key"].to_str().unwrap().parse().unwrap());
        let method = "/chancery.v1.PrincipalService/WhoAmI";
        match caller
            .authorized_for(method, &connection, &head.headers)
            .await
        {
            Ok(client) => {
                self.report(ServiceEvent::Reached(
                    client.identity.to_string(),
                    method.to_owned(),
                ));
                self.answer.notified().await;
                Response::new(Body::empty())
            }
            Err(refusal) => oauth_refusal::refusal(&refusal),
        }
    }

    async fn read(&self, mut body: Body) -> Response<Body> {
        let mut read = Vec::new();
        let outcome = loop {
            match std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
                Some(Ok(frame)) => read.extend(frame.into_data().ok()),
                Some(Err(status)) => break Some(status),
                None => break None,
            }
        };
        self.report(ServiceEvent::Read(
            read,
            outcome.as_ref().map(tonic::Status::code),
        ));
        match outcome {
            Some(status) => status.into_http(),
            None => tonic::Status::ok("").into_http(),
        }
    }

    fn report(&self, event: ServiceEvent) {
        // The test may be over.
        drop(self.events.send(event));
    }
}

/// A response body that sends one message and then stays open.
struct Idle {
    has_sent: bool,
    events: mpsc::UnboundedSender<ServiceEvent>,
}

impl Idle {
    fn new(events: mpsc::UnboundedSender<ServiceEvent>) -> Self {
        Self {
            has_sent: false,
            events,
        }
    }
}

impl HttpBody for Idle {
    type Data = Bytes;
    type Error = tonic::Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, tonic::Status>>> {
        if std::mem::replace(&mut self.has_sent, true) {
            return Poll::Pending;
        }
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(b"\0\0\0\0\0")))))
    }
}

impl Drop for Idle {
    fn drop(&mut self) {
        drop(self.events.send(ServiceEvent::Dropped));
    }
}

/// The status in the trailers of a response, or in its headers.
pub fn status_of(headers: &HeaderMap) -> Option<tonic::Status> {
    tonic::Status::from_header_map(headers)
}
