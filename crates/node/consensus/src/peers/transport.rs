//! The network between nodes, as a trait. Simulations and tests supply a network of their own, and
//! run everything above it unchanged.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    time::Duration,
};

use hyper_util::client::legacy::connect::HttpConnector;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpListener,
};
use tower::Service as _;

/// A boxed future.
pub type Later<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// One connection between two nodes, before TLS.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Connection for T {}

/// The network as one node sees it.
pub trait Transport: Send + Sync + 'static {
    /// Connects to the `host:port` that a peer's record states.
    fn dial<'a>(&'a self, address: &'a str) -> Later<'a, io::Result<Box<dyn Connection>>>;

    /// The next connection to this node's listener for peers, and the address that it comes from.
    fn accept(&self) -> Later<'_, io::Result<(Box<dyn Connection>, IpAddr)>>;
}

/// TCP, without Nagle's delay: a heartbeat does not wait for more bytes. When a name has several
/// addresses, a silent one does not keep the others from being tried (RFC 8305).
#[derive(Debug)]
pub struct TcpTransport {
    listener: TcpListener,
    connector: HttpConnector,
}

/// The time limit for connecting to any address of a name. It is less than the total limit of
/// [`dialer`](super::dialer).
const CONNECT_LIMIT: Duration = Duration::from_millis(600);
/// How long only the addresses of one family (IPv6 or IPv4) are tried before those of the other,
/// too.
const FALLBACK_AFTER: Duration = Duration::from_millis(200);

impl TcpTransport {
    /// Opens the listener for peers at `host:port`.
    ///
    /// # Errors
    /// The address cannot be resolved, or is taken.
    pub async fn bind(address: &str) -> io::Result<Self> {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        connector.set_connect_timeout(Some(CONNECT_LIMIT));
        connector.set_happy_eyeballs_timeout(Some(FALLBACK_AFTER));
        Ok(Self {
            listener: TcpListener::bind(address).await?,
            connector,
        })
    }

    /// The address of the listener, which is of interest when the system chose the port.
    ///
    /// # Errors
    /// An operating system error.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

impl Transport for TcpTransport {
    fn dial<'a>(&'a self, address: &'a str) -> Later<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            let address = format!("http://{address}").parse();
            let address = address.map_err(io::Error::other)?;
            let connected = self.connector.clone().call(address).await;
            let stream = connected.map_err(io::Error::other)?.into_inner();
            Ok(Box::new(stream) as Box<dyn Connection>)
        })
    }

    fn accept(&self) -> Later<'_, io::Result<(Box<dyn Connection>, IpAddr)>> {
        Box::pin(async move {
            let (stream, from) = self.listener.accept().await?;
            stream.set_nodelay(true)?;
            Ok((Box::new(stream) as Box<dyn Connection>, from.ip()))
        })
    }
}
