//! A mock OTLP/gRPC trace collector.

use std::{net::SocketAddr, sync::Arc};

use opentelemetry_proto::tonic::{
    collector::trace::v1::{
        ExportTraceServiceRequest, ExportTraceServiceResponse,
        trace_service_server::{TraceService, TraceServiceServer},
    },
    common::v1::{KeyValue, any_value::Value},
    trace::v1::Span,
};
use parking_lot::Mutex;
use prost::Message;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status, transport::Server};

use crate::node::Node;

/// The trace export requests received from nodes.
#[derive(Clone, Default)]
struct Received(Arc<Mutex<Vec<Request<ExportTraceServiceRequest>>>>);

/// A running collector.
pub struct Collector {
    address: SocketAddr,
    received: Received,
}

/// A span, with the name of the node that sent it.
#[derive(Debug, Clone)]
pub struct Sent {
    /// The name of the node that exported the span.
    pub node: String,
    /// The exported span.
    pub span: Span,
}

#[tonic::async_trait]
impl TraceService for Received {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        self.0.lock().push(request);
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Collector {
    /// Starts the collector on a free loopback port.
    pub async fn start() -> Self {
        Self::start_at(([127, 0, 0, 1], 0).into()).await
    }

    /// Starts the collector at `address`.
    pub async fn start_at(address: SocketAddr) -> Self {
        let listener = TcpListener::bind(address).await.unwrap();
        let address = listener.local_addr().unwrap();
        let received = Received::default();
        let service = TraceServiceServer::new(received.clone());
        let incoming = TcpListenerStream::new(listener);
        tokio::spawn(
            Server::builder()
                .add_service(service)
                .serve_with_incoming(incoming),
        );
        Self { address, received }
    }

    /// Where it listens.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// All spans so far.
    #[must_use]
    pub fn spans(&self) -> Vec<Sent> {
        let received = self.received.0.lock();
        let of_nodes = received
            .iter()
            .flat_map(|request| &request.get_ref().resource_spans);
        let spans = of_nodes.flat_map(|of_node| {
            let resource = of_node.resource.as_ref().unwrap();
            let node = attribute(&resource.attributes, "service.instance.id").unwrap();
            let spans = of_node.scope_spans.iter().flat_map(|it| &it.spans);
            spans.map(move |span| Sent {
                node: node.clone(),
                span: span.clone(),
            })
        });
        spans.collect()
    }

    /// All received export requests, encoded as protobuf and concatenated.
    #[must_use]
    pub fn bytes(&self) -> Vec<u8> {
        let received = self.received.0.lock();
        received
            .iter()
            .flat_map(|it| it.get_ref().encode_to_vec())
            .collect()
    }

    /// The value of the header `name` in the first export request.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<String> {
        let received = self.received.0.lock();
        let value = received.first()?.metadata().get(name)?;
        Some(value.to_str().unwrap().to_owned())
    }
}

/// The text of an attribute.
#[must_use]
pub fn attribute(attributes: &[KeyValue], key: &str) -> Option<String> {
    let found = attributes.iter().find(|attribute| attribute.key == key)?;
    match found.value.as_ref()?.value.as_ref()? {
        Value::StringValue(text) => Some(text.clone()),
        other => Some(format!("{other:?}")),
    }
}

/// Configures a node to export spans after its next start: for all requests that callers sample,
/// and for `ratio` of the others.
pub fn trace_to(node: &Node, collector: SocketAddr, ratio: f64) {
    let path = node.configuration();
    let configuration = std::fs::read_to_string(&path).unwrap();
    let traces = format!("[traces]\ncollector = \"http://{collector}\"\nratio = {ratio:?}\n");
    std::fs::write(path, configuration + "\n" + &traces).unwrap();
}
