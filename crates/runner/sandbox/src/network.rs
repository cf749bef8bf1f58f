//! The network inside: a loopback interface, with sockets that the caller serves.

use std::{
    collections::BTreeSet,
    io::{self, Read, Write},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    os::{fd::OwnedFd, unix::net::UnixStream},
    sync::{Mutex, PoisonError},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{
    Error, SandboxSpec,
    channel::{STARTING, receive, send},
    error::Context,
    sys,
};

/// A connection on the loopback interface takes this long only if the server's backlog is full.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Serialize, Deserialize)]
enum Request {
    Listen(u16),
    Connect(u16),
    AddAddress(IpAddr),
}

/// Opens sockets inside while the program runs. Each call blocks until the monitor has answered.
pub struct Sockets(pub(crate) Mutex<UnixStream>);

impl Sockets {
    /// Listens on a port at every address.
    ///
    /// # Errors
    /// The program uses the port, or has exited.
    pub fn listen(&self, port: u16) -> io::Result<TcpListener> {
        self.ask(&Request::Listen(port), sys::net::receive)
            .map(Into::into)
    }

    /// Connects to the program's server at `localhost`.
    ///
    /// # Errors
    /// Nothing listens there.
    pub fn connect(&self, port: u16) -> io::Result<TcpStream> {
        self.ask(&Request::Connect(port), sys::net::receive)
            .map(Into::into)
    }

    /// Gives the loopback interface a further address.
    ///
    /// # Errors
    /// The kernel refuses it.
    pub fn add_address(&self, address: IpAddr) -> io::Result<()> {
        self.ask(&Request::AddAddress(address), |_| Ok(()))
    }

    fn ask<T>(
        &self,
        request: &Request,
        then: impl FnOnce(&UnixStream) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut channel = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        channel.write_all(&[0])?;
        send(&channel, request)?;
        receive::<Result<(), i32>>(&channel)?.map_err(io::Error::from_raw_os_error)?;
        then(&channel)
    }
}

/// The monitor's side of [`Sockets`].
pub(crate) struct Network {
    channel: UnixStream,
    has_ipv6: bool,
    addresses: BTreeSet<IpAddr>,
}

impl Network {
    /// Enters a new network namespace. Also returns the caller's end of [`Sockets`], the DNS socket, and
    /// then a listener for each port.
    pub(crate) fn create(plan: &SandboxSpec) -> Result<(Self, Vec<OwnedFd>), Error> {
        sys::process::unshare(libc::CLONE_NEWNET).during("creating a network namespace")?;
        sys::net::raise_loopback().during("configuring the loopback interface")?;
        let (channel, theirs) = UnixStream::pair().during(STARTING)?;
        sys::net::signal_input(&channel).during(STARTING)?;
        let mut network = Self {
            channel,
            has_ipv6: UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok(),
            addresses: BTreeSet::new(),
        };
        for &address in &plan.addresses {
            network.add_address(address).map_err(|error| {
                Error::new(
                    format_args!("{address}: {error}"),
                    "allow only unicast addresses",
                )
            })?;
        }
        let dns = UdpSocket::bind((Ipv4Addr::LOCALHOST, 53)).during("listening for DNS queries")?;
        let mut sockets = vec![theirs.into(), dns.into()];
        for &port in &plan.ports {
            sockets.push(
                network
                    .listen(port)
                    .during(&format!("listening on port {port}"))?,
            );
        }
        Ok((network, sockets))
    }

    fn add_address(&mut self, address: IpAddr) -> io::Result<()> {
        let is_needed = !address.is_loopback()
            && !address.is_unspecified()
            && (self.has_ipv6 || address.is_ipv4());
        if is_needed && !self.addresses.contains(&address) {
            sys::net::add_loopback_address(self.addresses.len(), address)?;
            self.addresses.insert(address);
        }
        Ok(())
    }

    fn listen(&self, port: u16) -> io::Result<OwnedFd> {
        // In a new namespace, IPv6 sockets accept IPv4 too.
        let listener = match self.has_ipv6 {
            true => TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)),
            false => TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)),
        };
        listener.map(Into::into)
    }

    /// Answers one request of the caller. Fails if none is waiting.
    pub(crate) fn answer(&mut self) -> io::Result<()> {
        self.channel.set_nonblocking(true)?;
        let waiting = self.channel.read_exact(&mut [0]);
        self.channel.set_nonblocking(false).and(waiting)?;
        let opened = match receive(&self.channel)? {
            Request::Listen(port) => self.listen(port).map(Some),
            Request::Connect(port) => connect(port).map(Some),
            Request::AddAddress(address) => self.add_address(address).map(|()| None),
        };
        let code = |error: &io::Error| error.raw_os_error().unwrap_or(libc::ETIMEDOUT);
        send(&self.channel, &opened.as_ref().map(drop).map_err(code))?;
        match opened {
            Ok(Some(socket)) => sys::net::send(&self.channel, &socket),
            _ => Ok(()),
        }
    }
}

/// A server that binds `localhost`, as Vite does, may have either address.
fn connect(port: u16) -> io::Result<OwnedFd> {
    let at = |address: IpAddr| {
        TcpStream::connect_timeout(&SocketAddr::new(address, port), CONNECT_TIMEOUT)
    };
    let stream = at(Ipv4Addr::LOCALHOST.into())
        .or_else(|error| at(Ipv6Addr::LOCALHOST.into()).or(Err(error)));
    stream.map(Into::into)
}
