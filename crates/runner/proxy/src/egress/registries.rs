//! Serves an isolated program's requests to package registries, which it may only download from.
//!
//! Several registries accept uploads at their download hosts, so a tunnel would let the program
//! publish whatever it has read. The proxy reads each request instead.

use std::{
    convert::Infallible,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use chancery_client::reasons::ReasonCode;
use chancery_connection::{Authority, Refusal};
use chancery_outbound::causes;
use http::{
    HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header, request,
};
use http_body_util::{BodyExt, Full, Limited};
use hyper::{
    body::{Body as _, Incoming},
    client::conn::http1::{self, SendRequest},
    service::service_fn,
};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use parking_lot::Mutex;
use rustls::{RootCertStore, pki_types::ServerName};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{Policy, gate::Permit, hosts::WEB_PORTS, serve::TLS_RECORDS};
use crate::{
    BoxError, Shared,
    body::{Body, Relayed, Upload, refuse},
    escape::Escaped,
    forward::{invalid_target, remove_hop_by_hop},
    passthrough,
    tunnel::{Stream, Tunnels},
};

/// The endings of the paths at which a `POST` only asks a question: npm's audit, and git's fetch.
const QUERIES: [&str; 4] = [
    "/-/npm/v1/security/advisories/bulk",
    "/-/npm/v1/security/audits",
    "/-/npm/v1/security/audits/quick",
    "/git-upload-pack",
];
const MAX_QUERY_BYTES: usize = 8 << 20;
/// Some servers take a request's method from these.
const METHOD_OVERRIDES: [&str; 3] = [
    "x-http-method",
    "x-http-method-override",
    "x-method-override",
];

/// The connections to registries that use TLS. An installation makes hundreds of requests.
#[derive(Default)]
pub(crate) struct Registries {
    /// The certificates that the program trusts, in DER.
    pub(crate) roots: OnceLock<Vec<Vec<u8>>>,
    tls: OnceLock<Result<TlsConnector, String>>,
    open: Mutex<Vec<(Authority, SendRequest<Full<Bytes>>)>>,
}

/// The run's policy, if it lets the program only download from `target`.
pub(crate) async fn policy_for(shared: &Shared, target: &Authority) -> Option<Arc<Policy>> {
    let policy = shared.policy.as_ref()?;
    policy.check_first_use(target).await;
    let table = shared.catalog.table();
    let mut hosts = policy.direct(table.grants());
    hosts.retain(|it| it.matches(target));
    let is_registry = !hosts.is_empty()
        && hosts.iter().all(|it| it.only_downloads())
        && table.serving(target).next().is_none();
    is_registry.then(|| policy.clone())
}

/// Serves the requests of a connection that the program has opened to a registry.
pub(crate) async fn intercept(
    shared: Arc<Shared>,
    policy: Arc<Policy>,
    target: Authority,
    stream: impl Stream + 'static,
) -> Result<(), BoxError> {
    let mut stream = BufReader::new(stream);
    let first = stream.fill_buf().await?.first();
    let is_plain = !first.is_some_and(|it| TLS_RECORDS.contains(it));
    let stream: Box<dyn Stream> = if is_plain {
        Box::new(stream)
    } else {
        let acceptor = TlsAcceptor::from(shared.certificates.server(target.host())?);
        Box::new(acceptor.accept(stream).await?)
    };
    let service = service_fn(move |request| {
        let (shared, policy, target) = (shared.clone(), policy.clone(), target.clone());
        async move { Ok::<_, Infallible>(serve(&shared, &policy, &target, is_plain, request).await) }
    });
    auto::Builder::new(TokioExecutor::new())
        .serve_connection(TokioIo::new(Escaped::new(stream)), service)
        .await
}

/// Forwards a download to `target`, whichever host the request names, and refuses anything else.
pub(crate) async fn serve(
    shared: &Shared,
    policy: &Policy,
    target: &Authority,
    is_plain: bool,
    request: Request<Incoming>,
) -> Response<Body> {
    if !is_download(
        request.method(),
        request.uri(),
        !request.body().is_end_stream(),
    ) {
        let (head, body) = request.into_parts();
        drop(Upload::new(body, head.version));
        let host = match WEB_PORTS.contains(&target.port()) && target.host().contains('.') {
            true => target.host().to_owned(),
            false => format!("{}:{}", target.host(), target.port()),
        };
        let message = format!(
            "this isolated run may only download from the registry `{host}`: the user can allow \
             uploads and other changes with --allow-host {host}"
        );
        let refusal = Refusal::new(StatusCode::FORBIDDEN, ReasonCode::HOST_BLOCKED, message);
        shared.refusals.report(&refusal.reason, &refusal.message);
        return refuse(&refusal, None);
    }
    let sent = download(shared, policy, target, is_plain, request).await;
    sent.unwrap_or_else(|refusal| {
        shared.refusals.report_direct(&refusal);
        refuse(&refusal, None)
    })
}

fn is_download(method: &Method, url: &Uri, has_body: bool) -> bool {
    let path = url.path();
    match *method {
        Method::GET | Method::HEAD => !has_body,
        // A server could end the path at a parameter, or at a character that it has decoded.
        Method::POST => {
            url.query().is_none()
                && !path.contains([';', '%'])
                && QUERIES.iter().any(|it| path.ends_with(it))
        }
        _ => false,
    }
}

fn clean(headers: &mut HeaderMap) {
    remove_hop_by_hop(headers);
    headers.remove(header::CONTENT_LENGTH);
    for name in METHOD_OVERRIDES {
        headers.remove(name);
    }
}

async fn download(
    shared: &Shared,
    policy: &Policy,
    target: &Authority,
    is_plain: bool,
    request: Request<Incoming>,
) -> Result<Response<Body>, Refusal> {
    let permit = policy
        .permit_if(&shared.catalog.table(), target, |_| true)
        .await?;
    let (mut head, body) = request.into_parts();
    clean(&mut head.headers);
    head.version = Version::HTTP_11;
    let path = head.uri.path_and_query().map_or("/", |it| it.as_str());
    let url = match (is_plain, target.port()) {
        (true, 80) => format!("http://{}{path}", target.host()),
        (true, port) => format!("http://{}:{port}{path}", target.host()),
        (false, _) => path.to_owned(),
    };
    head.uri = url.parse().map_err(invalid_target)?;
    let tunnels = &shared.tunnels;
    let sent = match is_plain {
        true => passthrough::send(tunnels, Request::from_parts(head, body), Some(permit)).await,
        false => (policy.registries.send(tunnels, target, head, body, permit)).await,
    };
    sent.map_err(|error| {
        let message = format!("cannot connect to `{target}`: {}", causes(&*error));
        Refusal::new(StatusCode::BAD_GATEWAY, ReasonCode::TUNNEL_FAILED, message)
    })
}

impl Registries {
    async fn send(
        &self,
        tunnels: &Tunnels,
        target: &Authority,
        mut head: request::Parts,
        body: Incoming,
        permit: Permit,
    ) -> Result<Response<Body>, BoxError> {
        let body = Limited::new(body, MAX_QUERY_BYTES).collect().await?;
        let host = HeaderValue::try_from(target.to_string())?;
        head.headers.insert(header::HOST, host);
        head.extensions.clear();
        let request = Request::from_parts(head, Full::new(body.to_bytes()));
        // The server may have closed an idle connection. A download is safe to repeat.
        if let Some(sender) = self.take_idle(target)
            && let Ok(response) = self.send_on(target, sender, request.clone()).await
        {
            return Ok(response);
        }
        let address = format!("{}:{}", target.host(), target.port());
        let stream = tunnels.open(&address, Some(permit)).await?;
        let name = ServerName::try_from(target.host().to_owned())?;
        let stream = self.tls()?.connect(name, stream).await?;
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        self.send_on(target, sender, request).await
    }

    async fn send_on(
        &self,
        target: &Authority,
        mut sender: SendRequest<Full<Bytes>>,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Body>, BoxError> {
        let mut response = sender.send_request(request).await?;
        self.open.lock().push((target.clone(), sender));
        *response.version_mut() = Version::default();
        remove_hop_by_hop(response.headers_mut());
        Ok(response.map(|body| Relayed::new(body, Version::HTTP_11, None).boxed_unsync()))
    }

    fn take_idle(&self, target: &Authority) -> Option<SendRequest<Full<Bytes>>> {
        let mut open = self.open.lock();
        open.retain(|it| !it.1.is_closed());
        let index = (open.iter()).position(|it| it.0 == *target && it.1.is_ready())?;
        Some(open.swap_remove(index).1)
    }

    fn tls(&self) -> Result<TlsConnector, String> {
        let build = || {
            let mut store = RootCertStore::empty();
            let roots = self.roots.get().into_iter().flatten();
            store.add_parsable_certificates(roots.map(|it| it.as_slice().into()));
            Ok(Arc::new(chancery_outbound::trusting(store)?).into())
        };
        self.tls.get_or_init(build).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_downloads_and_queries_pass() {
        for (method, url, has_body, expected) in [
            ("GET", "/left-pad", false, true),
            ("HEAD", "/left-pad", false, true),
            ("POST", "/-/npm/v1/security/advisories/bulk", true, true),
            ("POST", "/index.git/git-upload-pack", true, true),
            ("GET", "/left-pad", true, false),
            ("PUT", "/left-pad", true, false),
            ("DELETE", "/left-pad", false, false),
            ("POST", "/api/v1/gems", true, false),
            ("POST", "/api/v1/gems?/git-upload-pack", true, false),
            ("POST", "/api/v1/gems;/git-upload-pack", true, false),
            ("POST", "/api/v1/gems%3f/git-upload-pack", true, false),
            ("POST", "/index.git/git-receive-pack", true, false),
        ] {
            let passes = is_download(&method.parse().unwrap(), &url.parse().unwrap(), has_body);
            assert_eq!(passes, expected, "{method} {url}");
        }
    }
}
