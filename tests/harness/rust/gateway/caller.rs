//! A client that calls a gateway directly, as the proxy of `agent run` does.

use std::{io, sync::Arc};

use axum::body::Body;
use bytes::Bytes;
use chancery_client::Identity;
use futures::StreamExt;
use http::{HeaderMap, Request, Response, StatusCode, request};
use http_body_util::BodyExt;
use hyper::{
    body::Incoming,
    client::conn::{http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject},
    server::ParsedCertificate,
};
use serde_json::Value;
use tokio::{
    net::TcpStream,
    sync::{Mutex, mpsc},
    task::JoinHandle,
};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tokio_stream::wrappers::ReceiverStream;

use super::{
    Gateway,
    websocket::{WebSocket, accept_key},
};
use crate::tls;

/// The example key of RFC 6455.
const WEBSOCKET_KEY: &str = "dGhlIHNhbXBsZSBub25jZQ==";

/// A complete response.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The status.
    pub status: StatusCode,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: String,
}

impl Answer {
    /// Reads a response to its end.
    pub async fn read(response: Response<Incoming>) -> Self {
        let (head, body) = response.into_parts();
        Self {
            status: head.status,
            headers: head.headers,
            body: String::from_utf8_lossy(&read_to_end(body).await.unwrap()).into(),
        }
    }

    /// The reason code, if the response is a refusal.
    #[must_use]
    pub fn reason(&self) -> Option<&str> {
        Some(self.headers.get("chancery-reason")?.to_str().unwrap())
    }

    /// The body as JSON.
    #[must_use]
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// Asserts that the status is 200 and that there is no `chancery-reason` header.
    #[track_caller]
    pub fn assert_ok(&self) -> &Self {
        let outcome = (self.status.as_u16(), self.reason());
        assert_eq!(outcome, (200, None), "{self:?}");
        self
    }

    /// Asserts that the response is this refusal.
    #[track_caller]
    pub fn assert_refused(&self, status: u16, reason: &str) -> &Self {
        let outcome = (self.status.as_u16(), self.reason());
        assert_eq!(outcome, (status, Some(reason)), "{self:?}");
        self
    }
}

#[derive(Clone)]
enum Sender {
    Http1(Arc<Mutex<http1::SendRequest<Body>>>),
    Http2(http2::SendRequest<Body>),
}

/// One connection to a gateway, which its clones share.
#[derive(Clone)]
pub struct Caller {
    sender: Sender,
    host: String,
    token: String,
    prefix: String,
}

impl Caller {
    /// Connects by HTTP/2. Every request has `token`, unless that is empty, and its target begins
    /// with `prefix`, such as `/api/api.test`.
    pub async fn connect(
        gateway: &Gateway,
        identity: Option<&Identity>,
        token: &str,
        prefix: &str,
    ) -> Self {
        let stream = gateway.connect(identity, tls::HTTP2).await.unwrap();
        let mut builder = http2::Builder::new(TokioExecutor::new());
        // A test may leave many streams unread.
        builder.initial_connection_window_size(1 << 30);
        let (sender, connection) = builder.handshake(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        let host = gateway.address.to_string();
        Self::new(Sender::Http2(sender), &host, token, prefix)
    }

    /// Like [`Self::connect`], by HTTP/1.1.
    pub async fn connect_http1(
        gateway: &Gateway,
        identity: Option<&Identity>,
        token: &str,
        prefix: &str,
    ) -> Self {
        let stream = gateway.connect(identity, b"http/1.1").await.unwrap();
        let caller = Self::over(stream, &gateway.address.to_string()).await;
        caller.with_token(token).with_prefix(prefix)
    }

    /// Speaks HTTP/1.1 on an open connection, without a token or a prefix.
    pub async fn over(stream: TlsStream<TcpStream>, host: &str) -> Self {
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection.with_upgrades());
        Self::new(Sender::Http1(Arc::new(sender.into())), host, "", "")
    }

    /// Speaks HTTP/1.1 over TLS with the server `name`, whose CA must be among `roots` (PEM).
    ///
    /// # Errors
    /// The handshake has failed.
    pub async fn over_tls(tcp: TcpStream, name: &str, roots: &str) -> io::Result<Self> {
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(CertificateDer::pem_slice_iter(roots.as_bytes()).flatten());
        let config = ClientConfig::builder_with_provider(aws_lc_rs::default_provider().into());
        let config = config.with_safe_default_protocol_versions().unwrap();
        let config = config.with_root_certificates(store).with_no_client_auth();
        tcp.set_nodelay(true)?;
        let server = ServerName::try_from(name.to_owned()).unwrap();
        let stream = TlsConnector::from(Arc::new(config)).connect(server, tcp);
        Ok(Self::over(stream.await?, name).await)
    }

    fn new(sender: Sender, host: &str, token: &str, prefix: &str) -> Self {
        Self {
            sender,
            host: host.to_owned(),
            token: token.to_owned(),
            prefix: prefix.to_owned(),
        }
    }

    /// The same connection with another token.
    #[must_use]
    pub fn with_token(&self, token: &str) -> Self {
        Self::new(self.sender.clone(), &self.host, token, &self.prefix)
    }

    /// A caller on the same connection that puts another path prefix before its request targets.
    #[must_use]
    pub fn with_prefix(&self, prefix: &str) -> Self {
        Self::new(self.sender.clone(), &self.host, &self.token, prefix)
    }

    /// The same connection with another `Host` header.
    #[must_use]
    pub fn with_host(&self, host: &str) -> Self {
        Self::new(self.sender.clone(), host, &self.token, &self.prefix)
    }

    /// Builds a request for `target` under this caller's path prefix, with its bearer token if any.
    pub fn request(&self, method: &str, target: &str) -> request::Builder {
        let (host, target) = (&self.host, format!("{}{target}", self.prefix));
        let request = Request::builder().method(method);
        let request = match self.sender {
            Sender::Http1(_) => request.uri(target).header("host", host),
            Sender::Http2(_) => request.uri(format!("https://{host}{target}")),
        };
        match self.token.as_str() {
            "" => request,
            token => request.header("authorization", format!("Bearer {token}")),
        }
    }

    /// Sends a request, and returns the response with its body still unread.
    ///
    /// # Errors
    /// The connection or the stream has failed.
    pub async fn send(&self, request: Request<Body>) -> hyper::Result<Response<Incoming>> {
        match self.sender.clone() {
            Sender::Http1(sender) => {
                let mut sender = sender.lock().await;
                sender.ready().await?;
                sender.send_request(request).await
            }
            Sender::Http2(mut sender) => {
                sender.ready().await?;
                sender.send_request(request).await
            }
        }
    }

    /// Sends a request, and reads its response.
    pub async fn fetch(&self, request: Request<Body>) -> Answer {
        Answer::read(self.send(request).await.unwrap()).await
    }

    /// Sends a `GET`, and reads its response.
    pub async fn get(&self, target: &str) -> Answer {
        let request = self.request("GET", target).body(Body::empty());
        self.fetch(request.unwrap()).await
    }

    /// Sends a `POST`, and reads its response.
    pub async fn post(&self, target: &str, body: &str) -> Answer {
        let request = self.request("POST", target).body(text_body(body));
        self.fetch(request.unwrap()).await
    }

    /// Opens an SSE stream, and reads its first event.
    pub async fn open(&self, target: &str) -> Incoming {
        let request = self.request("GET", target).body(Body::empty());
        let response = self.send(request.unwrap()).await.unwrap();
        if response.status() != StatusCode::OK {
            panic!("{:?}", Answer::read(response).await);
        }
        let (mut body, mut event) = (response.into_body(), Vec::new());
        while !event.ends_with(b"\n\n") {
            event.extend(next_chunk(&mut body).await.unwrap().unwrap());
        }
        body
    }

    /// Starts a `POST` that streams its body from the returned channel until the sender is dropped.
    #[must_use]
    pub fn upload(
        &self,
        target: &str,
    ) -> (
        mpsc::Sender<Bytes>,
        JoinHandle<hyper::Result<Response<Incoming>>>,
    ) {
        let (chunks, receiver) = mpsc::channel(1);
        let body = Body::from_stream(ReceiverStream::new(receiver).map(io::Result::Ok));
        let request = self.request("POST", target).body(body).unwrap();
        let caller = self.clone();
        let response = tokio::spawn(async move { caller.send(request).await });
        (chunks, response)
    }

    /// Upgrades an HTTP/1.1 connection to a WebSocket.
    ///
    /// # Errors
    /// The response, if its status is not 101.
    pub async fn websocket(&self, target: &str) -> Result<WebSocket, Answer> {
        let request = self
            .request("GET", target)
            .header("connection", "Upgrade")
            .header("upgrade", "websocket")
            .header("sec-websocket-version", "13")
            .header("sec-websocket-key", WEBSOCKET_KEY);
        let response = self.send(request.body(Body::empty()).unwrap()).await;
        let response = response.unwrap();
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Err(Answer::read(response).await);
        }
        let expected = accept_key(WEBSOCKET_KEY.as_bytes());
        assert_eq!(response.headers()["sec-websocket-accept"], expected);
        let upgraded = hyper::upgrade::on(response).await.unwrap();
        Ok(WebSocket::client(TokioIo::new(upgraded)))
    }
}

/// A request body.
pub fn text_body(text: &str) -> Body {
    Body::from(text.to_owned())
}

/// The next bytes of a body; `None` at its regular end.
///
/// # Errors
/// The body was cut.
pub async fn next_chunk(body: &mut Incoming) -> hyper::Result<Option<Bytes>> {
    while let Some(frame) = body.frame().await {
        match frame?.into_data() {
            Ok(data) if !data.is_empty() => return Ok(Some(data)),
            _ => {}
        }
    }
    Ok(None)
}

/// The rest of a body.
///
/// # Errors
/// The body was cut.
pub async fn read_to_end(body: Incoming) -> hyper::Result<Bytes> {
    Ok(body.collect().await?.to_bytes())
}

impl Gateway {
    /// Opens a TLS connection that offers one ALPN protocol and trusts only the gateway's key.
    ///
    /// # Errors
    /// The gateway does not accept it.
    pub async fn connect(
        &self,
        identity: Option<&Identity>,
        protocol: &[u8],
    ) -> io::Result<TlsStream<TcpStream>> {
        let config = tls::config(&self.identity.certificate_pem(), identity, &[protocol]);
        let mut config = Arc::unwrap_or_clone(config);
        let verifier = Arc::new(PinnedKey {
            public_key: self.identity.public_key().to_vec(),
            algorithms: aws_lc_rs::default_provider().signature_verification_algorithms,
        });
        config.dangerous().set_certificate_verifier(verifier);
        let tcp = TcpStream::connect(self.address).await?;
        tcp.set_nodelay(true)?;
        let connector = TlsConnector::from(Arc::new(config));
        connector.connect(self.address.ip().into(), tcp).await
    }
}

#[derive(Debug)]
struct PinnedKey {
    public_key: Vec<u8>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PinnedKey {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let key = ParsedCertificate::try_from(certificate)?.subject_public_key_info();
        match *key == *self.public_key {
            true => Ok(ServerCertVerified::assertion()),
            false => Err(CertificateError::UnknownIssuer.into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(rustls::PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
