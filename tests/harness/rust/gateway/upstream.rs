//! An outside API on loopback, with real TLS. It records what it receives.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    sync::Arc,
};

use axum::{Router, body::Body};
use bytes::Bytes;
use http::{HeaderMap, Method, Request};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use parking_lot::Mutex;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use rustls::{ServerConfig, server::Acceptor};
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    sync::watch,
    task::{JoinHandle, JoinSet},
};
use tokio_rustls::LazyConfigAcceptor;
use tower::ServiceExt;

use super::{
    behaviour,
    socket::{Counted, Socket},
};
use crate::{
    background::BACKGROUND,
    tls::{HTTP1, HTTP2, server_config},
    until::until,
};

/// The names that [`Upstream::flags`] maps to the server. They include every host of a preset, so
/// that no test reaches a real provider.
pub const NAMES: [&str; 18] = [
    "api.test",
    "api.example",
    "other.test",
    HTTP1_ONLY,
    "api.openai.com",
    "auth.openai.com",
    "api.anthropic.com",
    "s3.us-east-1.amazonaws.com",
    "sts.us-east-1.amazonaws.com",
    "api.github.com",
    "uploads.github.com",
    "github.com",
    "raw.githubusercontent.com",
    "bedrock-runtime.us-east-1.amazonaws.com",
    "generativelanguage.googleapis.com",
    "openrouter.ai",
    "slack.com",
    "files.slack.com",
];
/// Additional names in the server's certificate, which get no `--connect-to` flag.
const UNMAPPED: [&str; 5] = [
    "localhost",
    "127.0.0.1",
    "mcp.test",
    "iam.amazonaws.com",
    "*.eu-west-1.amazonaws.com",
];
/// Under this name the server does not offer HTTP/2.
const HTTP1_ONLY: &str = "http1.test";

/// A request that the server received.
#[derive(Clone, Debug)]
pub struct Received {
    /// The method.
    pub method: Method,
    /// The `Host` header, or the authority in HTTP/2.
    pub host: String,
    /// The path and query.
    pub target: String,
    /// The headers.
    pub headers: HeaderMap,
    /// The request body. It is recorded only by the echo handler, and empty otherwise.
    pub body: Bytes,
}

/// Traffic counts for the requests that share a value of the query parameter `label`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// The number of requests.
    pub requests: u64,
    /// The bytes of request bodies and WebSocket messages.
    pub body_bytes: u64,
    /// The TCP bytes read from the sockets that carried requests with this label.
    pub socket_bytes: u64,
    /// The number of sockets that carried requests with this label.
    pub sockets: usize,
    /// How many of the sockets that carried this label are still open.
    pub open_sockets: usize,
}

#[derive(Default)]
pub(super) struct State {
    pub labels: Mutex<BTreeMap<String, Seen>>,
    pub requests: Mutex<Vec<Received>>,
    /// Each change is an event for the open SSE streams, and `true` ends them.
    pub finished: watch::Sender<bool>,
    sockets: Mutex<Vec<Arc<Mutex<Socket>>>>,
}

/// A running server. It stops when dropped.
pub struct Upstream {
    /// Where it listens.
    pub address: SocketAddr,
    /// The certificate of its CA, in PEM.
    pub root: String,
    /// Its own certificate, in PEM.
    pub certificate: String,
    /// Its private key, in PEM.
    pub key: String,
    state: Arc<State>,
    task: JoinHandle<()>,
}

impl Upstream {
    /// Starts a server on which the last path segment selects the response:
    ///
    /// | Segment | Response |
    /// |---|---|
    /// | `sse` | One event, and one for each [`Self::tick`], until [`Self::finish`] |
    /// | `upload` | The length of the request's body |
    /// | `download?bytes=N` | So many bytes |
    /// | `redirect?to=URL` | 307 |
    /// | `reflect` | The request's credential in a header, and in a body of many chunks |
    /// | `cut` | One event, and an error at the next [`Self::tick`] |
    /// | `ws` | A WebSocket that echoes; with `?reflect` it first sends the credential |
    /// | `small` | A short JSON text; the request is not recorded |
    /// | any other | The request as JSON |
    #[must_use]
    pub fn start() -> Self {
        Self::launch(None)
    }

    /// Starts a server whose responses come from `router`.
    #[must_use]
    pub fn serving(router: Router) -> Self {
        Self::launch(Some(router))
    }

    fn launch(router: Option<Router>) -> Self {
        let (ca_key, key) = (
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        );
        let mut ca = CertificateParams::default();
        ca.distinguished_name.push(DnType::CommonName, "Test CA");
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        ca.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let root = ca.self_signed(&ca_key).unwrap().pem();
        let names = NAMES.iter().chain(&UNMAPPED).map(ToString::to_string);
        let mut leaf = CertificateParams::new(names.collect::<Vec<_>>()).unwrap();
        leaf.use_authority_key_identifier_extension = true;
        let certificate = leaf.signed_by(&key, &Issuer::new(ca, ca_key)).unwrap();

        let _context = BACKGROUND.enter();
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let listener = socket.listen(4_096).unwrap();
        let state = Arc::<State>::default();
        let server = Server {
            http1: server_config(&certificate, &key, &[HTTP1]),
            both: server_config(&certificate, &key, &[HTTP2, HTTP1]),
            router,
            state: state.clone(),
        };
        Self {
            address: listener.local_addr().unwrap(),
            root,
            certificate: certificate.pem(),
            key: key.serialize_pem(),
            state,
            task: BACKGROUND.spawn(server.accept(listener)),
        }
    }

    /// The flags with which a gateway trusts this server and reaches it by [`NAMES`]. The CA's
    /// certificate is written to `upstream-ca.pem` in `directory`.
    #[must_use]
    pub fn flags(&self, directory: &Path) -> Vec<String> {
        let ca = directory.join("upstream-ca.pem");
        fs::write(&ca, &self.root).unwrap();
        let mappings = NAMES.map(|name| format!("--connect-to={name}:443={}", self.address));
        let trust = format!("--upstream-ca={}", ca.display());
        mappings.into_iter().chain([trust]).collect()
    }

    /// Sends an event on every open SSE stream.
    pub fn tick(&self) {
        self.state.finished.send_replace(false);
    }

    /// Ends every open SSE stream normally.
    pub fn finish(&self) {
        self.state.finished.send_replace(true);
    }

    /// All requests so far, oldest first.
    #[must_use]
    pub fn requests(&self) -> Vec<Received> {
        self.state.requests.lock().clone()
    }

    /// The traffic counts for requests whose `label` query parameter has this value.
    #[must_use]
    pub fn seen(&self, label: &str) -> Seen {
        let counted = self.state.labels.lock().get(label).copied();
        let mut seen = counted.unwrap_or_default();
        self.for_each_socket(label, |socket| {
            seen.socket_bytes += socket.bytes_read;
            seen.sockets += 1;
            seen.open_sockets += usize::from(socket.tcp.is_some());
        });
        seen
    }

    /// Waits until all sockets that carried requests with `label` are closed. Returns the counts.
    pub async fn settled(&self, label: &str) -> Seen {
        let what = format!("the upstream sockets of `{label}` were closed");
        until(&what, || async {
            Some(self.seen(label)).filter(|seen| seen.open_sockets == 0)
        })
        .await
    }

    /// All TCP bytes received on sockets that carried `label`: both those read and those queued.
    #[must_use]
    pub fn unread_bytes(&self, label: &str) -> u64 {
        let mut bytes = 0;
        self.for_each_socket(label, |socket| bytes += socket.bytes_arrived());
        bytes
    }

    fn for_each_socket(&self, label: &str, mut visit: impl FnMut(&Socket)) {
        for socket in self.state.sockets.lock().iter() {
            let socket = socket.lock();
            if socket.labels.contains(label) {
                visit(&socket);
            }
        }
    }
}

impl Drop for Upstream {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[derive(Clone)]
struct Server {
    http1: Arc<ServerConfig>,
    both: Arc<ServerConfig>,
    router: Option<Router>,
    state: Arc<State>,
}

impl Server {
    async fn accept(self, listener: TcpListener) {
        let mut connections = JoinSet::new();
        loop {
            let (tcp, _) = listener.accept().await.unwrap();
            connections.spawn(self.clone().serve(tcp));
        }
    }

    async fn serve(self, tcp: TcpStream) -> Option<()> {
        tcp.set_nodelay(true).ok()?;
        let counted = Counted::new(tcp);
        let socket = counted.0.clone();
        self.state.sockets.lock().push(socket.clone());
        let handshake = LazyConfigAcceptor::new(Acceptor::default(), counted);
        let handshake = handshake.await.ok()?;
        let config = match handshake.client_hello().server_name() {
            Some(HTTP1_ONLY) => self.http1.clone(),
            _ => self.both.clone(),
        };
        let tls = handshake.into_stream(config).await.ok()?;
        let service = service_fn(move |request: Request<Incoming>| {
            let (server, request) = (self.clone(), request.map(Body::new));
            let label = behaviour::parameter(request.uri(), "label").unwrap_or_default();
            socket.lock().labels.insert(label.clone());
            async move {
                let Some(router) = server.router else {
                    let response = behaviour::respond(server.state, label, request).await;
                    return Ok::<_, Infallible>(response);
                };
                server.state.record(&label, &request);
                router.oneshot(request).await
            }
        });
        let mut builder = auto::Builder::new(TokioExecutor::new());
        builder.http2().max_concurrent_streams(4_096);
        let connection = builder.serve_connection_with_upgrades(TokioIo::new(tls), service);
        connection.await.ok()
    }
}

impl State {
    /// Records the head of a request, and returns its position in `requests`.
    pub fn record(&self, label: &str, request: &Request<Body>) -> usize {
        self.count(label, |seen| seen.requests += 1);
        let host = request
            .headers()
            .get("host")
            .map(|value| value.to_str().unwrap());
        let authority = request.uri().authority().map(|it| it.as_str());
        let mut requests = self.requests.lock();
        requests.push(Received {
            method: request.method().clone(),
            host: authority.or(host).unwrap_or_default().to_owned(),
            target: request.uri().path_and_query().unwrap().to_string(),
            headers: request.headers().clone(),
            body: Bytes::new(),
        });
        requests.len() - 1
    }

    pub fn count(&self, label: &str, update: impl FnOnce(&mut Seen)) {
        update(self.labels.lock().entry(label.to_owned()).or_default());
    }
}
