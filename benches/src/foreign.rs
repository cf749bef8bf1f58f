//! Persistent TLS connections and gRPC calls to third-party servers.

use std::{io, sync::Arc};

use http::uri::PathAndQuery;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::{
    Status,
    client::Grpc,
    transport::{Channel, Endpoint, Error},
};
use tonic_prost::ProstCodec;

/// Opens a connection of HTTP/2 over TLS to `address`, an IP address and a port.
///
/// # Errors
/// When the connection or the handshake fails.
pub async fn connect(address: &str, tls: Arc<ClientConfig>) -> Result<Channel, Error> {
    let name = chancery_tests::tls::name(address);
    let (address, tls) = (address.to_owned(), TlsConnector::from(tls));
    let origin = format!("https://{address}").parse().unwrap();
    let dial = tower::service_fn(move |_| {
        let (address, name, tls) = (address.clone(), name.clone(), tls.clone());
        async move {
            let tcp = TcpStream::connect(address).await?;
            tcp.set_nodelay(true)?;
            io::Result::Ok(TokioIo::new(tls.connect(name, tcp).await?))
        }
    });
    let endpoint = Endpoint::from_static("http://server").origin(origin);
    endpoint.connect_with_connector(dial).await
}

/// Calls a method that answers with one message.
///
/// # Errors
/// The status with which the server refuses it.
pub async fn call<Q, A>(channel: &Channel, method: &'static str, message: Q) -> Result<A, Status>
where
    Q: prost::Message + Default + 'static,
    A: prost::Message + Default + 'static,
{
    let mut client = Grpc::new(channel.clone());
    client
        .ready()
        .await
        .map_err(|error| Status::unavailable(error.to_string()))?;
    let path = PathAndQuery::from_static(method);
    let codec = ProstCodec::<Q, A>::default();
    let answer = client.unary(tonic::Request::new(message), path, codec);
    Ok(answer.await?.into_inner())
}
