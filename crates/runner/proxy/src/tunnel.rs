//! Tunnels to hosts that belong to no connection, through the proxy that the program would have
//! used.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use chancery_client::reasons;
use chancery_connection::enable_keepalive;
use http::Uri;
use hyper_util::{
    client::{
        legacy::connect::{
            HttpConnector,
            dns::Name,
            proxy::{SocksV5, Tunnel},
        },
        proxy::matcher::{Intercept, Matcher},
    },
    rt::TokioIo,
};
use rustls::pki_types::ServerName;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::lookup_host,
};
use tokio_rustls::TlsConnector;
use tower::{ServiceExt, service_fn};

use crate::{BoxError, Variables, egress::gate::Permit, environment::no_proxy, refusals::Refusals};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// A byte stream.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

pub(crate) struct Tunnels {
    outer: Matcher,
    refusals: Arc<Refusals>,
}

impl Tunnels {
    pub(crate) fn new(inherited: &Variables, nodes: &[String], refusals: Arc<Refusals>) -> Self {
        let names = ["https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY"];
        let outer = names.into_iter().find_map(|name| inherited.text(name));
        let direct = no_proxy::direct_hosts(inherited, nodes).join(",");
        // Handle `NO_PROXY=*` here, because the matcher applies `*` only to names and not to IP
        // addresses.
        let is_unused = direct.split(',').any(|entry| entry == "*");
        let outer = outer.filter(|_| !is_unused).unwrap_or_default();
        let plain = no_proxy::PLAIN_HTTP
            .into_iter()
            .find_map(|name| inherited.text(name));
        let plain = plain.filter(|_| !is_unused).unwrap_or_default();
        let direct = direct.replace("*.", ".");
        Self {
            outer: Matcher::builder()
                .https(outer)
                .http(plain)
                .no(direct)
                .build_lossy(),
            refusals,
        }
    }

    /// Connects to the target of a `CONNECT` request.
    pub(crate) async fn open(
        &self,
        target: &str,
        permit: Option<Permit>,
    ) -> Result<Box<dyn Stream>, BoxError> {
        let target: Uri = format!("https://{target}/").parse()?;
        tokio::time::timeout(CONNECT_TIMEOUT, self.connect(target, permit)).await?
    }

    /// Connects to the server of an `http` or `https` URL. If the stream leads to the outer proxy
    /// instead, which expects the whole URL, that proxy is returned too.
    pub(crate) async fn open_url(
        &self,
        url: &Uri,
        permit: Option<Permit>,
    ) -> Result<(Box<dyn Stream>, Option<Intercept>), BoxError> {
        let (scheme, port) = match url.scheme_str() {
            Some("https") => ("https", 443),
            _ => ("http", 80),
        };
        let (host, port) = (
            url.host().unwrap_or_default(),
            url.port_u16().unwrap_or(port),
        );
        let target: Uri = format!("{scheme}://{host}:{port}/").parse()?;
        let outer = self.outer.intercept(&target);
        let outer = outer.filter(|it| {
            scheme == "http" && matches!(it.uri().scheme_str(), Some("http" | "https"))
        });
        let connecting = async {
            match &outer {
                Some(outer) => connect_to_proxy(outer.uri().clone(), permit)
                    .await
                    .map(TokioIo::into_inner),
                None => {
                    let stream = self.connect(target, permit).await?;
                    with_tls_if_https(stream, url).await
                }
            }
        };
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await??;
        Ok((stream, outer))
    }

    async fn connect(
        &self,
        target: Uri,
        permit: Option<Permit>,
    ) -> Result<Box<dyn Stream>, BoxError> {
        let Some(outer) = self.outer.intercept(&target) else {
            let refuses_local = permit.as_ref().is_some_and(|it| !it.allows_local);
            return tcp(target, permit, refuses_local.then(|| self.refusals.clone())).await;
        };
        let uri = outer.uri().clone();
        let connector = service_fn(move |uri: Uri| connect_to_proxy(uri, permit.clone()));
        let stream = match outer.uri().scheme_str().unwrap_or_default() {
            "http" | "https" => {
                let mut tunnel = Tunnel::new(uri, connector);
                if let Some(credentials) = outer.basic_auth() {
                    tunnel = tunnel.with_auth(credentials.clone());
                }
                tunnel.oneshot(target).await?
            }
            scheme @ ("socks5" | "socks5h") => {
                let mut socks = SocksV5::new(uri, connector).local_dns(scheme == "socks5");
                if let Some((user, password)) = outer.raw_auth() {
                    socks = socks.with_auth(user.to_owned(), password.to_owned());
                }
                let connected = socks.oneshot(target).await;
                connected.map_err(|error| error.to_string())?
            }
            scheme => return Err(format!("a `{scheme}` proxy is not supported").into()),
        };
        Ok(stream.into_inner())
    }
}

/// Opens a TCP connection to `uri`. If `remote_only` is set, a host name that resolves to a local
/// address is refused, and the refusal is reported to `remote_only`.
async fn tcp(
    uri: Uri,
    permit: Option<Permit>,
    remote_only: Option<Arc<Refusals>>,
) -> Result<Box<dyn Stream>, BoxError> {
    let resolver = service_fn(move |name: Name| resolve(name, remote_only.clone()));
    let mut connector = HttpConnector::new_with_resolver(resolver);
    connector.enforce_http(false);
    connector.set_nodelay(true);
    let tcp = connector.oneshot(uri).await?.into_inner();
    enable_keepalive(&tcp)?;
    match permit {
        Some(permit) => Ok(Box::new(permit.guard(tcp))),
        None => Ok(Box::new(tcp)),
    }
}

async fn resolve(
    name: Name,
    remote_only: Option<Arc<Refusals>>,
) -> io::Result<std::vec::IntoIter<SocketAddr>> {
    let addresses: Vec<_> = lookup_host((name.to_string(), 0)).await?.collect();
    let is_local = |address: &SocketAddr| match address.ip().to_canonical() {
        IpAddr::V4(ip) => ip.is_loopback() || ip.is_unspecified() || ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_loopback() || ip.is_unspecified() || ip.is_unicast_link_local(),
    };
    if let Some(refusals) = remote_only.filter(|_| addresses.iter().any(is_local)) {
        let message = format!(
            "a wildcard does not cover `{name}`, which has a local address: allow it by its full name"
        );
        refusals.report(reasons::TUNNEL_FAILED, &message);
        return Err(io::Error::other(message));
    }
    Ok(addresses.into_iter())
}

async fn connect_to_proxy(
    uri: Uri,
    permit: Option<Permit>,
) -> Result<TokioIo<Box<dyn Stream>>, BoxError> {
    let tcp = tcp(uri.clone(), permit, None).await?;
    with_tls_if_https(tcp, &uri).await.map(TokioIo::new)
}

async fn with_tls_if_https(
    stream: Box<dyn Stream>,
    uri: &Uri,
) -> Result<Box<dyn Stream>, BoxError> {
    if uri.scheme_str() != Some("https") {
        return Ok(stream);
    }
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let name = ServerName::try_from(host.to_owned())?;
    let roots = tokio::task::spawn_blocking(chancery_outbound::system_roots).await?;
    let connector = TlsConnector::from(Arc::new(chancery_outbound::trusting(roots)?));
    Ok(Box::new(connector.connect(name, stream).await?))
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
        net::TcpListener,
    };

    use super::*;

    #[test]
    fn nodes_loopback_and_no_proxy_hosts_skip_the_outer_proxy() {
        let is_proxied = |no_proxy: &str, host: &str| {
            let variables = [("HTTPS_PROXY", "outer.test:3128"), ("NO_PROXY", no_proxy)];
            let tunnels = Tunnels::new(
                &variables.into_iter().collect(),
                &["n1.test:7411".into()],
                Arc::default(),
            );
            let target = format!("https://{host}/").parse().unwrap();
            tunnels.outer.intercept(&target).is_some()
        };
        assert!(is_proxied("*.corp.test", "example.test"));
        for host in ["a.corp.test", "n1.test:7411", "localhost", "127.0.0.1"] {
            assert!(!is_proxied("*.corp.test", host), "{host}");
        }
        assert!(!is_proxied("*", "192.0.2.1"));
    }

    #[tokio::test]
    async fn a_name_under_a_wildcard_may_not_resolve_to_this_machine() {
        for allows_local in [true, false] {
            let remote_only = (!allows_local).then(Arc::default);
            let resolved = resolve("localhost".parse().unwrap(), remote_only).await;
            assert_eq!(resolved.is_ok(), allows_local);
        }
    }

    #[tokio::test]
    async fn a_tunnel_goes_through_the_outer_proxy_with_its_credentials() {
        let outer = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://user:pass@{}", outer.local_addr().unwrap());
        let tunnels = Tunnels::new(
            &[("https_proxy", &*url)].into_iter().collect(),
            &[],
            Arc::default(),
        );
        let serve = async {
            let mut stream = BufReader::new(outer.accept().await.unwrap().0);
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                assert_ne!(stream.read_line(&mut head).await.unwrap(), 0);
            }
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            (head, stream)
        };
        let (tunnel, (head, mut stream)) =
            tokio::join!(tunnels.open("example.test:443", None), serve);
        assert!(head.starts_with("CONNECT example.test:443 "), "{head}");
        assert!(head.contains("Basic dXNlcjpwYXNz"), "{head}");
        tunnel.unwrap().write_u8(7).await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), 7);
    }
}
