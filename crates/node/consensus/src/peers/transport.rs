//! The network between nodes, as a trait. Simulations and tests supply a network of their own, and
//! run everything above it unchanged.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
};

use super::{counted::CountedStream, limits::UNACKNOWLEDGED_LIMIT};

/// A boxed future.
pub type Later<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// One connection between two nodes, before TLS.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Connection for T {}

/// The network as one node sees it.
pub trait Transport: Send + Sync + 'static {
    /// Resolves `address`, a peer's `host:port`, to the addresses to connect to. If the host name
    /// has never been resolved, waits at most `wait` for the lookup.
    fn resolve<'a>(
        &'a self,
        address: &'a str,
        _wait: Duration,
    ) -> Later<'a, io::Result<Vec<String>>> {
        Box::pin(async move { Ok(vec![address.to_owned()]) })
    }

    /// Connects to an address from [`Self::resolve`].
    fn dial<'a>(&'a self, address: &'a str) -> Later<'a, io::Result<Box<dyn Connection>>>;

    /// The next connection to this node's listener for peers, and the address that it comes from.
    fn accept(&self) -> Later<'_, io::Result<(Box<dyn Connection>, IpAddr)>>;
}

/// A TCP transport with Nagle's algorithm disabled, so that small messages such as heartbeats are
/// sent at once.
#[derive(Debug)]
pub struct TcpTransport {
    listener: TcpListener,
}

impl TcpTransport {
    /// Opens the listener for peers at `host:port`.
    ///
    /// # Errors
    /// The address cannot be resolved, or is taken.
    pub async fn bind(address: &str) -> io::Result<Self> {
        let listener = match address.parse() {
            Ok(address) => chancery_machine::listen(address).await?,
            Err(_) => TcpListener::bind(address).await?,
        };
        Ok(Self { listener })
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
    fn resolve<'a>(
        &'a self,
        address: &'a str,
        wait: Duration,
    ) -> Later<'a, io::Result<Vec<String>>> {
        Box::pin(async move {
            let addresses = chancery_dial::resolve(address, wait).await?;
            Ok(addresses.iter().map(ToString::to_string).collect())
        })
    }

    fn dial<'a>(&'a self, address: &'a str) -> Later<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move { configured(TcpStream::connect(address).await?) })
    }

    fn accept(&self) -> Later<'_, io::Result<(Box<dyn Connection>, IpAddr)>> {
        Box::pin(async move {
            let (stream, from) = self.listener.accept().await?;
            Ok((configured(stream)?, from.ip()))
        })
    }
}

fn configured(stream: TcpStream) -> io::Result<Box<dyn Connection>> {
    stream.set_nodelay(true)?;
    socket2::SockRef::from(&stream).set_tcp_user_timeout(Some(UNACKNOWLEDGED_LIMIT))?;
    Ok(Box::new(CountedStream(stream)))
}
