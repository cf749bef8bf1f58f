//! Opens a connection to an upstream server, directly or through the outbound proxy.

mod address;
mod exchange;
mod socket;

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use chancery_connection::{Authority, Refusal};
use chancery_outbound::causes;
use futures::future::{BoxFuture, TryFutureExt};
use http::Uri;
use hyper_util::{
    client::{
        legacy::connect::proxy::Tunnel,
        proxy::matcher::{Intercept, Matcher},
    },
    rt::TokioIo,
};
use ipnet::IpNet;
use rustls::{RootCertStore, pki_types::ServerName};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};
use tokio_util::task::TaskTracker;
use tower::ServiceExt;

use self::address::is_allowed;
pub(crate) use self::{
    exchange::exchange,
    socket::{Permission, Socket, SocketHandle},
};
use crate::{
    Config, Error,
    refusals::{self, ADDRESS, UNREACHABLE},
};

const MAX_ROOTS_BYTES: usize = 4 << 20;
/// The timeout for connecting to one address. Callers apply shorter timeouts to the connection as a
/// whole.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(120);
/// What to do about the TLS errors that rustls only names.
const TLS_REMEDIES: [(&str, &str); 3] = [
    (
        "CaUsedAsEndEntity",
        "The server's certificate has `CA:TRUE`, as a self-signed one from `openssl req -x509` does. \
         Create it with `-addext basicConstraints=CA:FALSE`, and pass it to `--upstream-ca`",
    ),
    (
        "UnknownIssuer",
        "The server's certificate is self-signed, is from a private CA, or lacks an intermediate. \
         Pass it or its CA to the gateway's `--upstream-ca`, and restart the gateway",
    ),
    (
        "InvalidContentType",
        "The server does not use TLS on this port. Check the port, or give the connection an \
         `http://` URL",
    ),
];

pub(crate) struct Dialer {
    any_http: TlsConnector,
    only_http1: TlsConnector,
    proxies: Matcher,
    fixed: HashMap<Authority, SocketAddr>,
    allowed: Arc<[IpNet]>,
    /// One task for each open socket.
    guards: TaskTracker,
    /// While more sockets than this are open, each is closed after use instead of being pooled.
    max_kept: usize,
}

/// Where the TCP connection goes.
enum Hop {
    /// An address from the gateway's configuration.
    Fixed(SocketAddr),
    /// The outbound proxy, which resolves the server's name itself.
    Proxy(Box<Intercept>),
    /// The server, if all of its addresses pass the check.
    Direct,
}

impl Dialer {
    pub(crate) fn new(config: &Config) -> Result<Self, Error> {
        let (system, mut extra) = (chancery_outbound::system_roots(), RootCertStore::empty());
        for path in &config.extra_roots {
            let text = chancery_files::read(path, MAX_ROOTS_BYTES).map_err(Error::unreadable)?;
            for root in chancery_files::certificates(&text).map_err(|it| Error::file(path, it))? {
                extra.add(root).map_err(|error| Error::file(path, error))?;
            }
        }
        if system.is_empty() && extra.is_empty() {
            tracing::warn!(
                "no root certificate is trusted: install `ca-certificates`, or pass `--upstream-ca`"
            );
        }
        let tls = chancery_outbound::trusting_system(system, Some(extra)).map_err(Error::Setup)?;
        let connector = |protocols: &[&str]| {
            let mut tls = tls.clone();
            tls.alpn_protocols = protocols.iter().map(|it| it.as_bytes().to_vec()).collect();
            TlsConnector::from(Arc::new(tls))
        };
        Ok(Self {
            any_http: connector(&["h2", "http/1.1"]),
            only_http1: connector(&["http/1.1"]),
            proxies: Matcher::from_env(),
            fixed: config.resolve.iter().cloned().collect(),
            allowed: config.allow_networks.as_slice().into(),
            guards: TaskTracker::new(),
            max_kept: config.limits.connections,
        })
    }

    pub(crate) fn open_sockets(&self) -> usize {
        self.guards.len()
    }

    pub(crate) fn may_keep_idle(&self) -> bool {
        self.open_sockets() <= self.max_kept
    }

    /// Connects, and verifies the server's certificate for exactly this host.
    pub(crate) async fn dial(
        &self,
        server: &Arc<Authority>,
        hold: Box<dyn Permission>,
        offers_http2: bool,
    ) -> Result<(TlsStream<Socket>, SocketHandle), Refusal> {
        let uri = format!("https://{}:{}", server.host(), server.port()).parse::<Uri>();
        let uri = uri.map_err(|error| unreachable(server, &error))?;
        let hop = self.hop(server, &uri)?;
        let connecting = self.connect(&hop, server);
        let (mut socket, handle) = socket::open(hold, connecting, &self.guards).await?;
        let failed = |error: &dyn std::error::Error| match handle.ended() {
            Some(ended) => refusals::ended(&ended),
            None => unreachable(server, error),
        };
        if let Hop::Proxy(proxy) = hop {
            socket = tunnel(socket, &proxy, uri)
                .await
                .map_err(|error| failed(&error))?;
        }
        let name =
            ServerName::try_from(server.host().to_owned()).map_err(|error| failed(&error))?;
        let connector = if offers_http2 {
            &self.any_http
        } else {
            &self.only_http1
        };
        let tls = connector
            .connect(name, socket)
            .await
            .map_err(|error| failed(&error))?;
        Ok((tls, handle))
    }

    /// Connects without TLS. The secret is then readable on the network, so only addresses in an
    /// allowed range are used, and the outbound proxy is not.
    pub(crate) async fn dial_plain(
        &self,
        server: &Arc<Authority>,
        hold: Box<dyn Permission>,
    ) -> Result<(Socket, SocketHandle), Refusal> {
        let addresses = match self.fixed.get(&**server) {
            Some(address) => vec![*address],
            None => {
                let resolved = look_up(server.host(), server.port()).await;
                resolved.map_err(|error| unreachable(server, &error))?
            }
        };
        let addresses = check_plain(server, &addresses, &self.allowed)?;
        let server = server.clone();
        let connecting =
            connect_to_any(addresses).map_err(move |error| unreachable(&server, &error));
        socket::open(hold, Box::pin(connecting), &self.guards).await
    }

    fn hop(&self, server: &Authority, uri: &Uri) -> Result<Hop, Refusal> {
        if let Some(address) = self.fixed.get(server) {
            return Ok(Hop::Fixed(*address));
        }
        if let Ok(literal) = server.host().parse() {
            check(server, [literal], &self.allowed)?;
        }
        match self.proxies.intercept(uri) {
            None => Ok(Hop::Direct),
            Some(proxy) if proxy.uri().scheme_str() == Some("http") => {
                Ok(Hop::Proxy(Box::new(proxy)))
            }
            Some(_) => {
                Err(UNREACHABLE.because("the gateway's outbound proxy must have an `http://` URL"))
            }
        }
    }

    /// Resolves the host once, and connects only to addresses from that answer.
    fn connect(
        &self,
        hop: &Hop,
        server: &Arc<Authority>,
    ) -> BoxFuture<'static, Result<TcpStream, Refusal>> {
        let server = server.clone();
        let ((host, port), allowed) = match hop {
            Hop::Fixed(address) => {
                let connecting = TcpStream::connect(*address);
                return Box::pin(connecting.map_err(move |error| unreachable(&server, &error)));
            }
            Hop::Proxy(proxy) => {
                let host = proxy
                    .uri()
                    .host()
                    .unwrap_or_default()
                    .trim_matches(['[', ']']);
                ((host, proxy.uri().port_u16().unwrap_or(80)), None)
            }
            Hop::Direct => ((server.host(), server.port()), Some(self.allowed.clone())),
        };
        let lookup = look_up(host, port);
        Box::pin(async move {
            let failed = |error: io::Error| match allowed {
                Some(_) => unreachable(&server, &error),
                None => unreachable(
                    &server,
                    &io::Error::other(format!("the outbound proxy: {error}")),
                ),
            };
            let addresses = lookup.await.map_err(failed)?;
            if let Some(allowed) = &allowed {
                check(&server, addresses.iter().map(SocketAddr::ip), allowed)?;
            }
            connect_to_any(addresses).await.map_err(failed)
        })
    }
}

/// Resolves `host` without falling back to cached addresses, because a cloud provider may have
/// reassigned them to another customer.
fn look_up(host: &str, port: u16) -> impl Future<Output = io::Result<Vec<SocketAddr>>> + use<> {
    let address = match host.contains(':') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    };
    async move { chancery_dial::look_up(&address).await }
}

fn check(
    server: &Authority,
    addresses: impl IntoIterator<Item = IpAddr>,
    allowed: &[IpNet],
) -> Result<(), Refusal> {
    let Some(address) = addresses.into_iter().find(|it| !is_allowed(*it, allowed)) else {
        return Ok(());
    };
    // Only the operator learns the address.
    tracing::warn!(%server, %address, "an upstream address is not public; see `--allow-network`");
    Err(ADDRESS.because(format!(
        "{server} has a private or reserved address: if that is intended, start the gateway with \
         `--allow-network` for its range"
    )))
}

/// Returns the addresses in an allowed range. A name such as `localhost` often has others too.
fn check_plain(
    server: &Authority,
    addresses: &[SocketAddr],
    allowed: &[IpNet],
) -> Result<Vec<SocketAddr>, Refusal> {
    let is_listed =
        |ip: IpAddr| allowed.iter().any(|range| range.contains(&ip)) && is_allowed(ip, allowed);
    let mut listed = addresses.to_vec();
    listed.retain(|it| is_listed(it.ip().to_canonical()));
    if !listed.is_empty() {
        return Ok(listed);
    }
    tracing::warn!(%server, ?addresses, "plain HTTP to this server needs `--allow-network`");
    Err(ADDRESS.because(format!(
        "{server} uses plain HTTP, and is outside the allowed networks: use HTTPS, or start the \
         gateway with `--allow-network` for its range"
    )))
}

async fn connect_to_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    chancery_dial::race(addresses, ATTEMPT_TIMEOUT, TcpStream::connect).await
}

/// Sends `CONNECT` on a socket to the proxy.
async fn tunnel(socket: Socket, proxy: &Intercept, server: Uri) -> io::Result<Socket> {
    let mut socket = Some(TokioIo::new(socket));
    let connected = tower::service_fn(move |_: Uri| {
        std::future::ready(
            socket
                .take()
                .ok_or(io::Error::from(io::ErrorKind::NotConnected)),
        )
    });
    let mut tunnel = Tunnel::new(proxy.uri().clone(), connected);
    if let Some(credential) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(credential.clone());
    }
    let tunnelled = tunnel.oneshot(server).await.map(TokioIo::into_inner);
    tunnelled.map_err(|error| io::Error::other(format!("the outbound proxy: {}", causes(&error))))
}

pub(crate) fn unreachable(server: &Authority, error: &dyn std::error::Error) -> Refusal {
    let cause = causes(error);
    let remedy = TLS_REMEDIES.iter().find(|(name, _)| cause.contains(name));
    let remedy = remedy
        .map(|(_, remedy)| format!(". {remedy}"))
        .unwrap_or_default();
    UNREACHABLE.because(format!(
        "the gateway cannot connect to {server}: {cause}{remedy}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_uses_only_addresses_in_an_allowed_network() {
        let (server, allowed) = (
            "api.test:80".parse().unwrap(),
            ["10.0.0.0/8".parse().unwrap()],
        );
        let addresses = ["10.0.0.1:80", "140.82.112.5:80"].map(|it| it.parse().unwrap());
        assert_eq!(
            check_plain(&server, &addresses, &allowed).unwrap(),
            [addresses[0]]
        );
        assert!(check_plain(&server, &addresses[..1], &[]).is_err());
        assert!(check_plain(&server, &addresses[1..], &allowed).is_err());
    }

    #[test]
    fn an_untrusted_certificate_is_reported_with_its_remedy() {
        let error = rustls::Error::from(rustls::CertificateError::UnknownIssuer);
        assert!(
            unreachable(&"api.test".parse().unwrap(), &error)
                .message
                .contains("--upstream-ca")
        );
    }

    #[test]
    fn one_internal_address_among_public_ones_refuses_the_host() {
        let addresses = ["140.82.112.5", "10.0.0.1"].map(|it| it.parse().unwrap());
        let refusal = check(&"api.test".parse().unwrap(), addresses, &[]).unwrap_err();
        assert_eq!(refusal.reason, "ADDRESS_NOT_ALLOWED");
        assert!(!refusal.message.contains("10.0.0.1"));
    }
}
