//! The loopback listener: `CONNECT` requests, requests with a whole URL, and requests to base URLs.

use std::{convert::Infallible, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use chancery_client::reasons::{self, ReasonCode};
use chancery_connection::{Authority, Refusal};
use chancery_outbound::causes;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use crate::{
    BoxError, Shared,
    body::{Body, full, refuse},
    egress::{gate::Permit, hosts::authority_of_url, registries},
    escape::Escaped,
    forward::{Destination, forward, invalid_target, refuse_for_host},
    gateways::{CONNECTION_WINDOW, MAX_HEADER_BYTES, STREAM_WINDOW},
    passthrough,
    tunnel::Stream,
};

/// The pause after `accept` fails, as it does while no file descriptor is free.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// How long another user's connection stays open to receive its refusal.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Keeps [`CONNECTION_WINDOW`] above the sum of the streams' windows.
const MAX_STREAMS: u32 = CONNECTION_WINDOW / STREAM_WINDOW - 1;

pub(crate) async fn accept(listener: TcpListener, shared: Arc<Shared>) {
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => drop(tokio::spawn(serve(stream, peer, shared.clone()))),
            Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
        }
    }
}

async fn serve(stream: TcpStream, peer: SocketAddr, shared: Arc<Shared>) {
    let _ = stream.set_nodelay(true);
    let own = rustix::process::geteuid().as_raw();
    if let Err(refusal) = check_user(shared.peers.user(peer).await, own) {
        shared.refusals.report(&refusal.reason, &refusal.message);
        let service = service_fn(|_| async { Ok::<_, Infallible>(refuse(&refusal, None)) });
        let (stream, mut builder) = (TokioIo::new(Escaped::new(stream)), http1::Builder::new());
        let connection = builder.keep_alive(false).serve_connection(stream, service);
        let _ = tokio::time::timeout(REFUSAL_TIMEOUT, connection).await;
        return;
    }
    serve_requests(stream, shared).await;
}

/// Serves a connection whose peer may use the proxy.
pub(crate) async fn serve_requests(stream: TcpStream, shared: Arc<Shared>) {
    let (stream, builder) = (TokioIo::new(Escaped::new(stream)), http1::Builder::new());
    let service = service_fn(|request: Request<Incoming>| async {
        Ok::<_, Infallible>(match *request.method() {
            Method::CONNECT => connect(&shared, request).await,
            _ if request.uri().scheme().is_some() => whole_url(&shared, request).await,
            _ => base_url(&shared, request).await,
        })
    });
    if let Err(error) = builder
        .serve_connection(stream, service)
        .with_upgrades()
        .await
    {
        report_unreadable(&shared, &error);
    }
}

/// Reports a request that is not valid HTTP. hyper answers such a request itself, so it is visible
/// here only as a connection error.
fn report_unreadable(shared: &Shared, error: &(dyn std::error::Error + 'static)) {
    if error.downcast_ref().is_some_and(hyper::Error::is_parse) {
        let message = format!(
            "the request is not valid HTTP ({error}): check the program's proxy and base URL settings"
        );
        shared.refusals.report(reasons::INVALID_TARGET, &message);
    }
}

/// Reports a refusal, and returns its response.
fn reject(shared: &Shared, refusal: &Refusal) -> Response<Body> {
    shared.refusals.report(&refusal.reason, &refusal.message);
    refuse(refusal, None)
}

/// Admits this process's user and root, as the workload agent's socket does.
fn check_user(user: Option<u32>, own: u32) -> Result<(), Refusal> {
    let message = match user {
        Some(user) if user == own || user == 0 => return Ok(()),
        Some(user) => format!(
            "user id {user} may not use this proxy: run the program as the user of `chancery \
             agent run`"
        ),
        None => "cannot find the connecting process's user in /proc/net/tcp".to_owned(),
    };
    let status = StatusCode::FORBIDDEN;
    Err(Refusal::new(
        status,
        ReasonCode::PROXY_USER_REFUSED,
        message,
    ))
}

/// The response to a proxy request that lacks the run's secret.
fn challenge(shared: &Shared, request: &Request<Incoming>) -> Option<Response<Body>> {
    let credentials = request.headers().get(header::PROXY_AUTHORIZATION);
    if credentials.is_some_and(|it| shared.secret.is_in(it)) {
        return None;
    }
    let message = "use the whole URL in HTTPS_PROXY, with its user name and password";
    let status = StatusCode::PROXY_AUTHENTICATION_REQUIRED;
    let refusal = Refusal::new(status, ReasonCode::PROXY_SECRET_REQUIRED, message);
    let mut response = match credentials {
        Some(_) => reject(shared, &refusal),
        // git sends its credentials only after this challenge.
        None => refuse(&refusal, None),
    };
    let challenge = HeaderValue::from_static("Basic realm=\"chancery agent run\"");
    (response.headers_mut()).insert(header::PROXY_AUTHENTICATE, challenge);
    Some(response)
}

/// Whether a host whose requests the proxy reads uses plain HTTP, or `None` for any other host. It
/// reads those to a connection's host, and an isolated program's downloads.
pub(crate) fn uses_plain_http(shared: &Shared, upstream: &Authority) -> Option<bool> {
    let table = shared.catalog.table();
    let Some(first) = table.serving(upstream).next() else {
        let policy = shared.policy.as_ref()?;
        return policy
            .only_downloads_from(&table, upstream)
            .then_some(false);
    };
    Some(first.plain_upstreams.contains(upstream))
}

/// Reads `HOST[:PORT]`, with the default port of the scheme.
fn authority_of(text: &str, is_plain: bool) -> Option<Authority> {
    match is_plain && !text.contains(':') {
        true => format!("{text}:80").parse().ok(),
        false => text.parse().ok(),
    }
}

/// Decides whether an isolated program may reach a host directly. Other programs need no permit.
async fn permit(shared: &Shared, target: Option<&Authority>) -> Result<Option<Permit>, Refusal> {
    let Some(policy) = &shared.policy else {
        return Ok(None);
    };
    let permit = policy.permit(&shared.catalog.table(), target).await;
    permit.map(Some).inspect_err(|refusal| match target {
        Some(_) => shared.refusals.report_direct(refusal),
        None => shared.refusals.report(&refusal.reason, &refusal.message),
    })
}

fn cannot_connect(target: &str, error: &dyn std::error::Error) -> Response<Body> {
    let message = format!("cannot connect to `{target}`: {}", causes(error));
    refuse(
        &Refusal::new(StatusCode::BAD_GATEWAY, ReasonCode::TUNNEL_FAILED, message),
        None,
    )
}

/// Serves a request in absolute form (RFC 9112 §3.2.2). Clients send `http` URLs this way, and some
/// also `https` URLs.
async fn whole_url(shared: &Arc<Shared>, request: Request<Incoming>) -> Response<Body> {
    if let Some(response) = challenge(shared, &request) {
        return response;
    }
    let uri = request.uri().clone();
    let (Some(scheme @ ("http" | "https")), Some(authority)) = (uri.scheme_str(), uri.authority())
    else {
        return reject(
            shared,
            &invalid_target("the URL must begin with `http://` or `https://`"),
        );
    };
    let (host, is_plain) = (
        authority.as_str().rsplit('@').next().unwrap_or_default(),
        scheme == "http",
    );
    let upstream = authority_of(host, is_plain);
    let Some(upstream) = upstream.filter(|it| uses_plain_http(shared, it) == Some(is_plain)) else {
        let target = authority_of_url(&uri);
        if let Some(target) = &target
            && let Some(policy) = registries::policy_for(shared, target).await
        {
            return registries::serve(shared, &policy, target, is_plain, request).await;
        }
        let sent = match permit(shared, target.as_ref()).await {
            Ok(permit) => passthrough::send(&shared.tunnels, request, permit).await,
            Err(refusal) => return refuse(&refusal, None),
        };
        return sent.unwrap_or_else(|error| cannot_connect(host, &*error));
    };
    let target = uri
        .path_and_query()
        .map(ToString::to_string)
        .unwrap_or_default();
    let to = Destination {
        upstream: &upstream,
        target: &target,
        is_authenticated: true,
    };
    forward(shared, request, to).await
}

async fn connect(shared: &Arc<Shared>, mut request: Request<Incoming>) -> Response<Body> {
    if let Some(response) = challenge(shared, &request) {
        return response;
    }
    let upgrade = hyper::upgrade::on(&mut request);
    let target = request.uri().authority().map(|it| it.as_str());
    let Some(target) = target.filter(|it| !it.contains('@')) else {
        return reject(shared, &invalid_target("CONNECT needs a host and a port"));
    };
    let authority = target.parse::<Authority>().ok();
    if let Some(upstream) = authority.clone()
        && let Some(is_plain) = uses_plain_http(shared, &upstream)
    {
        let shared = shared.clone();
        tokio::spawn(async move {
            intercept(shared, upstream, is_plain, TokioIo::new(upgrade.await?)).await
        });
        return Response::new(full(Bytes::new()));
    }
    if let Some(target) = authority.clone()
        && let Some(policy) = registries::policy_for(shared, &target).await
    {
        let shared = shared.clone();
        tokio::spawn(async move {
            registries::intercept(shared, policy, target, TokioIo::new(upgrade.await?)).await
        });
        return Response::new(full(Bytes::new()));
    }
    let permit = match permit(shared, authority.as_ref()).await {
        Ok(permit) => permit,
        Err(refusal) => return refuse(&refusal, None),
    };
    let isolated = shared.policy.clone().zip(authority);
    match shared.tunnels.open(target, permit).await {
        Ok(mut remote) => {
            tokio::spawn(async move {
                if let Ok(program) = upgrade.await {
                    let mut program = TokioIo::new(program);
                    if let Some((policy, target)) = isolated {
                        let _ = policy.relay(program, remote, &target).await;
                    } else {
                        let _ = tokio::io::copy_bidirectional(&mut program, &mut remote).await;
                    }
                }
            });
            Response::new(full(Bytes::new()))
        }
        Err(error) => cannot_connect(target, &*error),
    }
}

/// Terminates TLS for a connection's host that uses it, and forwards each request in the tunnel.
pub(crate) async fn intercept(
    shared: Arc<Shared>,
    upstream: Authority,
    is_plain: bool,
    stream: impl Stream + 'static,
) -> Result<(), BoxError> {
    let (stream, server_name): (Box<dyn Stream>, _) = if is_plain {
        (Box::new(stream), None)
    } else {
        let acceptor = TlsAcceptor::from(shared.certificates.server(upstream.host())?);
        let stream = acceptor.accept(stream).await?;
        let server_name = stream.get_ref().1.server_name().map(str::to_owned);
        (Box::new(stream), server_name)
    };
    let state = Arc::new((shared.clone(), upstream, server_name));
    let service = service_fn(move |request: Request<Incoming>| {
        let state = state.clone();
        async move {
            let (shared, upstream, server_name) = &*state;
            if let Err(refusal) = check_host(&request, upstream, is_plain, server_name.as_deref()) {
                shared.refusals.report(&refusal.reason, &refusal.message);
                return Ok::<_, Infallible>(refuse_for_host(shared, upstream, &refusal));
            }
            let uri = request.uri().clone();
            let to = Destination {
                upstream,
                target: uri.path_and_query().map_or("", |it| it.as_str()),
                is_authenticated: true,
            };
            Ok(forward(shared, request, to).await)
        }
    });
    auto::Builder::new(TokioExecutor::new())
        .http2()
        .max_concurrent_streams(MAX_STREAMS)
        .max_header_list_size(MAX_HEADER_BYTES)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .serve_connection_with_upgrades(TokioIo::new(Escaped::new(stream)), service)
        .await
        .inspect_err(|error| report_unreadable(&shared, &**error))
}

/// Every name of the server in a request must be the one that `CONNECT` named.
fn check_host<B>(
    request: &Request<B>,
    upstream: &Authority,
    is_plain: bool,
    server_name: Option<&str>,
) -> Result<(), Refusal> {
    let hosts = request.headers().get_all(header::HOST).iter();
    let hosts = hosts.map(|host| host.to_str().unwrap_or_default());
    let authority = request.uri().authority().map(|it| it.as_str());
    let mut names = hosts.chain(authority).peekable();
    let is_host = |name: &str| {
        name.trim_end_matches('.')
            .eq_ignore_ascii_case(upstream.host())
    };
    if names.peek().is_some()
        && names.all(|name| authority_of(name, is_plain).as_ref() == Some(upstream))
        && server_name.is_none_or(is_host)
    {
        return Ok(());
    }
    let message = format!(
        "this tunnel is for `{upstream}`: the TLS server name and the `Host` header must name it too"
    );
    let status = StatusCode::MISDIRECTED_REQUEST;
    Err(Refusal::new(status, ReasonCode::HOST_MISMATCH, message))
}

async fn base_url(shared: &Arc<Shared>, request: Request<Incoming>) -> Response<Body> {
    let uri = request.uri().clone();
    let path = uri.path_and_query().filter(|_| uri.authority().is_none());
    let Some(url) = path.and_then(|it| BaseUrl::parse(it.as_str())) else {
        let message =
            "this proxy serves only CONNECT requests, whole URLs and the base URLs of connections";
        return reject(shared, &invalid_target(message));
    };
    let versioned = (shared.catalog.table().serving(&url.upstream))
        .find_map(|it| it.with_api_version(&url.target));
    let to = Destination {
        upstream: &url.upstream,
        target: versioned.as_deref().unwrap_or(&url.target),
        is_authenticated: url.key.is_some_and(|it| shared.secret.tag_in(it).is_some()),
    };
    forward(shared, request, to).await
}

/// The target of a request to a base URL: `[/~KEY]/HOST[:PORT][/PATH][?QUERY]`. The key is there
/// for a connection that has no variable for a placeholder.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct BaseUrl<'a> {
    pub(crate) key: Option<&'a str>,
    pub(crate) upstream: Authority,
    pub(crate) target: String,
}

impl<'a> BaseUrl<'a> {
    pub(crate) fn parse(text: &'a str) -> Option<Self> {
        let text = text.strip_prefix('/')?;
        let (key, text) = match text.strip_prefix('~').and_then(|it| it.split_once('/')) {
            Some((key, rest)) => (Some(key), rest),
            None => (None, text),
        };
        let (host, rest) = text.split_at(text.find(['/', '?']).unwrap_or(text.len()));
        Some(Self {
            key,
            upstream: host.parse().ok()?,
            target: format!("/{}", rest.strip_prefix('/').unwrap_or(rest)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_proxys_own_user_and_root_may_connect() {
        let is_admitted = |user| check_user(user, 1000).is_ok();
        let users = [Some(1000), Some(0), Some(1001), None];
        assert_eq!(users.map(is_admitted), [true, true, false, false]);
    }

    #[test]
    fn connect_sni_and_host_must_agree() {
        for (uri, hosts, server_name, expected) in [
            ("/", &["API.test:443"][..], Some("api.test"), true),
            ("https://api.test/", &[], None, true),
            ("/", &["api.test"], Some("other.test"), false),
            ("/", &["other.test"], Some("api.test"), false),
            ("/", &["api.test:8443"], None, false),
            ("/", &["api.test", "other.test"], None, false),
            ("https://other.test/", &["api.test"], None, false),
            ("https://api.test/", &["other.test"], None, false),
            ("/", &[], Some("api.test"), false),
        ] {
            let add = |request: http::request::Builder, host: &&str| request.header("host", *host);
            let request = hosts.iter().fold(Request::get(uri), add).body(()).unwrap();
            let checked = check_host(&request, &"api.test".parse().unwrap(), false, server_name);
            assert_eq!(checked.is_ok(), expected, "{uri} {hosts:?} {server_name:?}");
        }
    }
}
