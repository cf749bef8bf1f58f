//! Fixtures, and tests of the whole proxy against mock gateways. Delegated tokens take the place of
//! a cluster.

use std::{convert::Infallible, fs};

use base64::{
    Engine,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use bytes::Bytes;
use chancery_client::{Identity, RetryPolicy, ToolLimit, reasons::ReasonCode};
use chancery_connection::{Refusal, audience, tls};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::{
    body::Incoming,
    client::conn::{http1, http2},
    service::service_fn,
};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, pem::PemObject},
};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::*;
use crate::tunnel::Stream;

/// An agent's client whose cluster is unreachable.
pub(crate) fn caller() -> Client {
    let identity = Identity::generate().unwrap();
    let client = Client::new(chancery_client::Config {
        endpoints: vec!["127.0.0.1:1".to_owned()],
        root: identity.certificate_pem(),
        identity: Some(identity),
        retry: RetryPolicy {
            deadline: std::time::Duration::from_millis(50),
            ..RetryPolicy::default()
        },
    });
    client.unwrap()
}

pub(crate) fn spec(name: &str, host: &str) -> v1::ConnectionSpec {
    v1::ConnectionSpec {
        name: name.to_owned(),
        upstreams: vec![v1::Upstream {
            host: host.to_owned(),
            port: 443,
            credential: Some(v1::upstream::Credential::BasicUser(String::new())),
        }],
        ..v1::ConnectionSpec::default()
    }
}

pub(crate) fn listed(
    specs: &[v1::ConnectionSpec],
    gateways: &[v1::Gateway],
) -> v1::ListConnectionsResponse {
    let connection = |spec: &v1::ConnectionSpec| v1::Connection {
        spec: Some(spec.clone()),
        ..v1::Connection::default()
    };
    v1::ListConnectionsResponse {
        connections: specs.iter().map(connection).collect(),
        gateways: gateways.to_vec(),
        ..v1::ListConnectionsResponse::default()
    }
}

/// An agent with one grant for each connection and rule.
pub(crate) fn who(grants: &[(&str, &str)]) -> v1::WhoAmIResponse {
    let grant = |(connection, rule): &(&str, &str)| v1::Grant {
        audience: audience(connection),
        tool_calls: vec![rule.parse::<ToolLimit>().unwrap().0],
        ..v1::Grant::default()
    };
    v1::WhoAmIResponse {
        principal: "agent:spiffe://td/a".to_owned(),
        grants: grants.iter().map(grant).collect(),
        ..v1::WhoAmIResponse::default()
    }
}

/// A well-formed token with an invalid signature.
pub(crate) fn token_for(audience: &str) -> String {
    let header = json!({ "alg": "EdDSA", "typ": "at+jwt", "kid": "A".repeat(43) });
    let claims = json!({
        "iss": "https://ca.example", "sub": "spiffe://td/a", "client_id": "spiffe://td/a",
        "aud": audience, "iat": 1001, "exp": 1301, "jti": "AAAAAQAAAAAAAAAAAAAAAA",
        "scope": "read", "rev": 7, "own": ["team"],
    });
    let parts = [header.to_string(), claims.to_string(), "s".repeat(64)];
    parts.map(|it| BASE64_URL_SAFE_NO_PAD.encode(it)).join(".")
}

#[derive(Clone, Copy, PartialEq)]
enum Mock {
    /// Answers with a description of the request.
    Echo,
    /// Closes connections before the TLS handshake.
    Down,
    NotReady,
    /// Reads a request, and sends a GOAWAY that does not include it.
    GoingAway,
    /// Reads a request, and closes the connection.
    Crashing,
    /// Begins a response, and resets it.
    Cutting,
}

async fn gateway(mock: Mock) -> v1::Gateway {
    let identity = Identity::generate().unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(tls::server(&identity).unwrap()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addresses = vec![listener.local_addr().unwrap().to_string()];
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if mock != Mock::Down {
                tokio::spawn(serve(mock, acceptor.accept(stream).await.unwrap()));
            }
        }
    });
    v1::Gateway {
        name: String::new(),
        key_thumbprints: vec![identity.key_thumbprint().to_string()],
        addresses,
    }
}

async fn serve(mock: Mock, mut stream: impl Stream + 'static) -> Result<(), BoxError> {
    if !matches!(mock, Mock::GoingAway | Mock::Crashing) {
        let service = service_fn(move |request| answer(mock, request));
        let builder = auto::Builder::new(TokioExecutor::new());
        let stream = TokioIo::new(stream);
        return builder
            .serve_connection_with_upgrades(stream, service)
            .await;
    }
    let mut received = Vec::new();
    while !received.windows(4).any(|it| it == b"body") {
        received.push(stream.read_u8().await?);
    }
    if mock == Mock::GoingAway {
        stream.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).await?;
        let goaway = [[0, 0, 8, 7, 0, 0, 0, 0, 0].as_slice(), &[0; 8]].concat();
        stream.write_all(&goaway).await?;
        stream.read_to_end(&mut received).await?;
    }
    Ok(())
}

type MockBody = http_body_util::combinators::UnsyncBoxBody<Bytes, BoxError>;

async fn answer(
    mock: Mock,
    mut request: Request<Incoming>,
) -> Result<Response<MockBody>, Infallible> {
    let full = |bytes: Bytes| Full::new(bytes).map_err(Into::into).boxed_unsync();
    if mock == Mock::NotReady {
        let refusal = Refusal::new(
            StatusCode::SERVICE_UNAVAILABLE,
            ReasonCode::GATEWAY_NOT_READY,
            "",
        );
        return Ok(refusal.response(None).map(full));
    }
    if request.headers().contains_key("upgrade") {
        let upgrade = hyper::upgrade::on(&mut request);
        tokio::spawn(async {
            let (mut from, mut to) = tokio::io::split(TokioIo::new(upgrade.await.unwrap()));
            tokio::io::copy(&mut from, &mut to).await
        });
        let response = Response::builder()
            .status(101)
            .header("upgrade", "websocket");
        return Ok(response.body(full(Bytes::new())).unwrap());
    }
    let (head, body) = request.into_parts();
    if mock == Mock::Cutting {
        // The program's first chunk is returned, and its second one triggers the reset.
        let mut is_first = true;
        let cut = move |frame| std::mem::take(&mut is_first).then_some(frame).ok_or("cut");
        let frames = futures::StreamExt::map(http_body_util::BodyStream::new(body), Result::unwrap);
        let frames = futures::StreamExt::map(frames, cut);
        let body = http_body_util::StreamBody::new(frames).map_err(Into::into);
        return Ok(Response::new(body.boxed_unsync()));
    }
    let body = body.collect().await.unwrap().to_bytes();
    let mut names: Vec<_> = head.headers.keys().map(|name| name.as_str()).collect();
    names.sort_unstable();
    let seen = json!({
        "target": head.uri.path_and_query().unwrap().as_str(),
        "headers": names,
        "authorization": head.headers["authorization"].to_str().unwrap(),
        "body": String::from_utf8_lossy(&body),
    });
    Ok(Response::new(full(seen.to_string().into())))
}

/// A proxy with the connection `api` for `api.test`, and no grant.
struct Running {
    proxy: Proxy,
    environment: Environment,
    _directory: TempDir,
}

impl Running {
    async fn start(mocks: &[Mock]) -> Self {
        let mut gateways = Vec::new();
        for mock in mocks {
            gateways.push(gateway(*mock).await);
        }
        let directory = tempfile::tempdir().unwrap();
        let who = who(&[]);
        let inherited = [("SSL_CERT_FILE", "/dev/null")].into_iter().collect();
        let started = Proxy::start(Config {
            caller: caller(),
            who: &who,
            listed: listed(&[spec("api", "api.test")], &gateways),
            nodes: &[],
            inherited: &inherited,
            directory: directory.path(),
            fails_at_budget: false,
            isolation: None,
        });
        let (proxy, environment) = started.await.unwrap();
        Self {
            proxy,
            environment,
            _directory: directory,
        }
    }

    fn variable(&self, name: &str) -> &str {
        let value = self.environment.changes[name].as_ref();
        value.unwrap().to_str().unwrap()
    }

    async fn socket(&self) -> TcpStream {
        let (_, address) = self.variable("HTTPS_PROXY").split_once('@').unwrap();
        TcpStream::connect(address).await.unwrap()
    }

    async fn connect(&self, target: &str, secret: &str) -> Response<Incoming> {
        let basic = format!("Basic {}", BASE64_STANDARD.encode(format!("a:{secret}")));
        let request = Request::connect(target).header("proxy-authorization", basic);
        send(self.socket().await, request, "").await
    }

    /// TLS to `api.test`, verified with the program's bundle.
    async fn tls(&self, alpn: &str) -> impl Stream + use<> {
        let response = self
            .connect("api.test:443", &self.proxy.shared.secret.0)
            .await;
        let tunnel = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
        let bundle = fs::read(self.variable("SSL_CERT_FILE")).unwrap();
        let mut roots = RootCertStore::empty();
        (roots.add(CertificateDer::from_pem_slice(&bundle).unwrap())).unwrap();
        let mut config = chancery_outbound::trusting(roots).unwrap();
        config.alpn_protocols = vec![alpn.into()];
        let connector = TlsConnector::from(Arc::new(config));
        let name = "api.test".try_into().unwrap();
        connector.connect(name, tunnel).await.unwrap()
    }

    async fn post(&self) -> Response<Incoming> {
        send(self.socket().await, delegated("/api.test/a"), "body").await
    }
}

fn delegated(uri: &str) -> http::request::Builder {
    Request::post(uri).header("chancery-token", token_for("connection:api"))
}

async fn send(
    stream: impl Stream + 'static,
    request: http::request::Builder,
    body: &'static str,
) -> Response<Incoming> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection.with_upgrades());
    let request = request.body(Full::<Bytes>::from(body)).unwrap();
    sender.send_request(request).await.unwrap()
}

async fn json_of(response: Response<Incoming>) -> Value {
    let body = response.into_body().collect().await.unwrap();
    serde_json::from_slice(&body.to_bytes()).unwrap()
}

fn refusal_of(response: &Response<Incoming>) -> (u16, &str) {
    let reason = response.headers()["chancery-reason"].to_str().unwrap();
    (response.status().as_u16(), reason)
}

#[tokio::test]
async fn each_request_in_a_tunnel_is_checked_and_sent_with_only_its_token() {
    let running = Running::start(&[Mock::Echo]).await;
    let stream = TokioIo::new(running.tls("h2").await);
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream)
        .await
        .unwrap();
    tokio::spawn(connection);
    let mut send = |request: http::request::Builder| {
        sender.send_request(request.body(Full::<Bytes>::from("body")).unwrap())
    };
    let secret = &running.proxy.shared.secret.0;
    let request = delegated(&format!("https://api.test/a%2Fb?k={secret}&x=1"));
    let request = request.header("x-key", secret).header("accept", "*/*");
    let expected = json!({
        "target": "/api/api.test/a%2Fb?x=1",
        "headers": ["accept", "authorization", "content-length"],
        "authorization": format!("Bearer {}", token_for("connection:api")),
        "body": "body",
    });
    assert_eq!(json_of(send(request).await.unwrap()).await, expected);

    let foreign = delegated("https://api.test/").header("authorization", "Bearer other");
    let other =
        Request::post("https://api.test/").header("chancery-token", token_for("connection:b"));
    for (request, expected) in [
        (delegated("https://other.test/"), (421, "HOST_MISMATCH")),
        (
            delegated("https://api.test/a/../b"),
            (400, "INVALID_TARGET"),
        ),
        (foreign, (403, "FOREIGN_CREDENTIAL")),
        (other, (403, "HOST_NOT_IN_CONNECTION")),
    ] {
        assert_eq!(refusal_of(&send(request).await.unwrap()), expected);
    }
    let refused = send(Request::post("https://api.test/a?b")).await.unwrap();
    assert_eq!(refusal_of(&refused), (403, "CALL_NOT_GRANTED"));
    let message = json_of(refused).await["message"].to_string();
    assert!(message.contains("allow spiffe://td/a 'connection:api POST /a'"));
}

#[tokio::test]
async fn the_proxy_requires_the_run_secret_and_tunnels_other_hosts_unchanged() {
    let running = Running::start(&[Mock::Echo]).await;
    let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = other.local_addr().unwrap().to_string();
    for target in ["api.test:443", &address] {
        let response = running.connect(target, "wrong").await;
        assert_eq!(refusal_of(&response), (407, "PROXY_SECRET_REQUIRED"));
    }
    for (uri, expected) in [
        ("/api.test/a", (403, "PROXY_SECRET_REQUIRED")),
        ("/~wrong/api.test/a", (403, "PROXY_SECRET_REQUIRED")),
        (
            "http://other.test/api.test/a",
            (407, "PROXY_SECRET_REQUIRED"),
        ),
    ] {
        let response = send(running.socket().await, Request::get(uri), "").await;
        assert_eq!(refusal_of(&response), expected, "{uri}");
    }
    let response = running
        .connect(&address, &running.proxy.shared.secret.0)
        .await;
    let mut tunnel = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
    tunnel.write_u8(7).await.unwrap();
    assert_eq!(other.accept().await.unwrap().0.read_u8().await.unwrap(), 7);
}

#[tokio::test]
async fn a_request_fails_over_only_if_it_was_not_forwarded() {
    for mock in [Mock::Down, Mock::NotReady, Mock::GoingAway] {
        let running = Running::start(&[mock, Mock::Echo]).await;
        // One of two requests starts at each gateway.
        for _ in 0..2 {
            assert_eq!(json_of(running.post().await).await["body"], "body");
        }
    }
    let running = Running::start(&[Mock::Crashing, Mock::Echo]).await;
    let mut responses = [running.post().await, running.post().await];
    responses.sort_by_key(Response::status);
    assert_eq!(responses[0].status(), 200);
    assert_eq!(refusal_of(&responses[1]), (502, "GATEWAY_INTERRUPTED"));

    for (mocks, reason) in [
        (&[Mock::Down][..], "GATEWAY_UNREACHABLE"),
        (&[Mock::Down, Mock::NotReady], "GATEWAY_NOT_READY"),
    ] {
        let response = Running::start(mocks).await.post().await;
        assert_eq!(refusal_of(&response), (503, reason));
    }
}

#[tokio::test]
async fn bodies_stream_both_ways_and_a_truncated_response_gets_no_final_chunk() {
    let running = Running::start(&[Mock::Cutting]).await;
    let mut socket = running.socket().await;
    let head = format!(
        "POST /api.test/ HTTP/1.1\r\nchancery-token: {}\r\ntransfer-encoding: chunked\r\n\r\n",
        token_for("connection:api")
    );
    socket.write_all(head.as_bytes()).await.unwrap();
    socket.write_all(b"5\r\nfirst\r\n").await.unwrap();
    let mut received = Vec::new();
    while !received.ends_with(b"first\r\n") {
        received.push(socket.read_u8().await.unwrap());
    }
    socket.write_all(b"6\r\nsecond\r\n").await.unwrap();
    let mut rest = Vec::new();
    let _ = socket.read_to_end(&mut rest).await;
    assert_eq!(String::from_utf8_lossy(&rest), "");
}

#[tokio::test]
async fn a_websocket_is_relayed() {
    let running = Running::start(&[Mock::Down, Mock::Echo]).await;
    let request = delegated("/ws").method("GET").header("host", "api.test");
    let request = request
        .header("connection", "Upgrade")
        .header("upgrade", "WebSocket");
    let response = send(running.tls("http/1.1").await, request, "").await;
    assert_eq!(response.status(), 101);
    let mut socket = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
    socket.write_u8(7).await.unwrap();
    assert_eq!(socket.read_u8().await.unwrap(), 7);
}
