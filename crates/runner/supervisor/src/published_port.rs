//! Lets the user's browser reach a server that an isolated program has started.

use std::{
    fmt,
    io::{self, ErrorKind},
    net::{self, Ipv4Addr, Ipv6Addr},
    num::NonZeroU16,
    str::FromStr,
    sync::Arc,
    time::Duration,
};

use chancery_proxy::Network;
use chancery_sandbox::Sockets;
use serde::{Deserialize, Serialize};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    task::{JoinSet, spawn_blocking},
};

const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// `PORT` or `OUTSIDE:INSIDE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedPort {
    /// The port on this machine's loopback interface.
    pub outside: u16,
    /// The port on which the program listens.
    pub inside: u16,
}

impl FromStr for PublishedPort {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (outside, inside) = text.split_once(':').unwrap_or((text, text));
        let port = |it: &str| {
            it.parse().map(NonZeroU16::get).map_err(|_| {
            "expected a port such as 3000, or a port on this machine and the program's port, such as 8080:3000"
        })
        };
        Ok(Self {
            outside: port(outside)?,
            inside: port(inside)?,
        })
    }
}

impl fmt::Display for PublishedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.outside == self.inside {
            true => write!(f, "{}", self.inside),
            false => write!(f, "{}:{}", self.outside, self.inside),
        }
    }
}

/// A port that is open on this machine.
pub(crate) struct Bound {
    pub(crate) port: PublishedPort,
    listeners: Vec<TcpListener>,
}

impl PublishedPort {
    /// Tells the user where the server is.
    pub fn describe(self) -> String {
        format!(
            "the program's port {} is at http://localhost:{}",
            self.inside, self.outside
        )
    }

    /// Listens at both addresses of `localhost`, because browsers try either.
    pub(crate) fn bind(self) -> Result<Bound, String> {
        let listen = |address: net::IpAddr| {
            let listener = net::TcpListener::bind((address, self.outside))?;
            listener.set_nonblocking(true)?;
            TcpListener::from_std(listener)
        };
        let second = match listen(Ipv6Addr::LOCALHOST.into()) {
            // The machine has no IPv6.
            Err(error) if error.kind() != ErrorKind::AddrInUse => None,
            second => Some(second),
        };
        let listeners: io::Result<_> = second
            .into_iter()
            .chain([listen(Ipv4Addr::LOCALHOST.into())])
            .collect();
        let listeners = listeners.map_err(|error| {
            format!("cannot listen on localhost:{}: {error}. Choose another port with --publish PORT:{}", self.outside, self.inside)
        })?;
        Ok(Bound {
            port: self,
            listeners,
        })
    }
}

impl Bound {
    /// Relays connections until the tasks are dropped, which ends them all.
    pub(crate) fn serve(self, network: &Network, sockets: &Arc<Sockets>) -> JoinSet<()> {
        let serve = |listener| accept(listener, self.port.inside, network.clone(), sockets.clone());
        self.listeners.into_iter().map(serve).collect()
    }
}

async fn accept(listener: TcpListener, port: u16, network: Network, sockets: Arc<Sockets>) {
    let mut connections = JoinSet::new();
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                drop(connections.spawn(relay(stream, port, network.clone(), sockets.clone())))
            }
            Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
        }
        while connections.try_join_next().is_some() {}
    }
}

async fn relay(
    browser: TcpStream,
    port: u16,
    network: Network,
    sockets: Arc<Sockets>,
) -> io::Result<()> {
    browser.set_nodelay(true)?;
    let mut browser = network
        .admit(browser)
        .await
        .ok_or(ErrorKind::ConnectionRefused)?;
    let server = spawn_blocking(move || sockets.connect(port)).await??;
    server.set_nonblocking(true)?;
    server.set_nodelay(true)?;
    copy_bidirectional(&mut browser, &mut TcpStream::from_std(server)?)
        .await
        .map(drop)
}
