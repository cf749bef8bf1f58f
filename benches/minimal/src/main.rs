//! The least that a server can do on a node's libraries: the baseline of a request's cost.
//!
//! It decodes a request, and returns a constant of the usual size. For a mint it also makes one ES256
//! signature. It authenticates no caller, checks nothing and records nothing. Its allocator and its
//! batching of responses are those of a node.
//!
//! Its arguments are the token, its id, the consistency token and the body of an HTTP/1.1 response.
//! It listens on loopback, and prints its address and certificate as JSON.

use std::{convert::Infallible, env, hint::black_box, sync::Arc};

use aws_lc_rs::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair},
};
use bytes::Bytes;
use chancery_server_listener::listener::{BriefRequests, CoalescedWrites};
use chancery_wire::{EncodedCheckStreamRequest, v1};
use futures::{FutureExt as _, TryStreamExt as _, future::BoxFuture, future::ok};
use http::{Request, Response, header::CONTENT_TYPE};
use http_body_util::{BodyExt as _, Full};
use hyper::{
    body::Incoming,
    server::conn::{http1, http2},
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use prost::Message;
use rustls::{ServerConfig, pki_types::PrivateKeyDer};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tonic::{Status, Streaming, body::Body, server::Grpc};
use tonic_prost::ProstCodec;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[tokio::main]
async fn main() {
    let answers: &Answers = Box::leak(Box::new(Answers::from_arguments()));
    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config =
        ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.unwrap().with_no_client_auth();
    let chain = vec![identity.cert.der().clone()];
    let mut config = config.with_single_cert(chain, key).unwrap();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    println!("{}", serde_json::json!([address, identity.cert.pem()]));
    loop {
        let (tcp, _) = listener.accept().await.unwrap();
        tokio::spawn(serve(tcp, acceptor.clone(), answers));
    }
}

/// Ignores the failure of a connection, which its client reports.
async fn serve(tcp: TcpStream, acceptor: TlsAcceptor, answers: &'static Answers) {
    tcp.set_nodelay(true).unwrap();
    let Ok(tls) = acceptor.accept(tcp).await else {
        return;
    };
    if tls.get_ref().1.alpn_protocol() != Some(b"h2") {
        let service = service_fn(|request| answers.http(request));
        let connection = http1::Builder::new().serve_connection(TokioIo::new(tls), service);
        return drop(connection.await);
    }
    let requests = BriefRequests::default();
    let announcer = requests.clone();
    let service = service_fn(move |request| {
        announcer.announce(true);
        answers.grpc(request).map(Ok::<_, Infallible>)
    });
    let io = TokioIo::new(CoalescedWrites::new(tls));
    let mut builder = http2::Builder::new(requests.clone());
    let connection = builder
        .auto_date_header(false)
        .serve_connection(io, service);
    drop(requests.drive(connection).await);
}

struct Answers {
    key: EcdsaKeyPair,
    minted: v1::MintResponse,
    http_body: Bytes,
}

type Answer = BoxFuture<'static, Response<Body>>;

impl Answers {
    fn from_arguments() -> Self {
        let arguments = Vec::from_iter(env::args().skip(1)).try_into();
        let [token, token_id, consistency_token, http_body]: [String; 4] = arguments.unwrap();
        Self {
            key: EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap(),
            minted: v1::MintResponse {
                token,
                expires_at: u32::MAX.into(),
                expires_in: 300,
                token_id,
                consistency_token,
                settling: false,
            },
            http_body: http_body.into(),
        }
    }

    async fn http(&self, request: Request<Incoming>) -> hyper::Result<Response<Full<Bytes>>> {
        request.into_body().collect().await?;
        let response = Response::builder().header(CONTENT_TYPE, "application/json");
        Ok(response.body(Full::new(self.http_body.clone())).unwrap())
    }

    fn grpc(&'static self, request: Request<Incoming>) -> Answer {
        match request.uri().path() {
            "/chancery.v1.TokenService/Mint" => unary(request, |_: v1::MintRequest| self.mint()),
            "/chancery.v1.TokenService/MintStream" => {
                streamed(request, |it| self.mint_streamed(it))
            }
            "/chancery.v1.RevocationService/Check" => {
                unary(request, |_: v1::CheckRequest| self.check())
            }
            "/chancery.v1.RevocationService/CheckStream" => {
                streamed(request, |it| self.check_streamed(it))
            }
            _ => Box::pin(async { Status::unimplemented("not in the minimal server").into_http() }),
        }
    }

    fn mint(&self) -> v1::MintResponse {
        let (input, _signature) = self.minted.token.rsplit_once('.').unwrap();
        black_box(
            self.key
                .sign(&SystemRandom::new(), input.as_bytes())
                .unwrap(),
        );
        self.minted.clone()
    }

    fn mint_streamed(&self, request: v1::MintStreamRequest) -> v1::MintStreamResponse {
        v1::MintStreamResponse {
            sequence: request.sequence,
            outcome: Some(v1::mint_stream_response::Outcome::Response(self.mint())),
            ..Default::default()
        }
    }

    fn check(&self) -> v1::CheckResponse {
        v1::CheckResponse {
            in_force: true,
            consistency_token: self.minted.consistency_token.clone(),
            ..Default::default()
        }
    }

    fn check_streamed(&self, request: EncodedCheckStreamRequest) -> v1::CheckStreamResponse {
        let valid = v1::Checked {
            in_force: true,
            ..Default::default()
        };
        let batch = v1::CheckedBatch {
            results: vec![valid; request.credentials.len()],
            consistency_token: self.minted.consistency_token.clone(),
            age_ms: 0,
        };
        v1::CheckStreamResponse {
            sequence: request.sequence,
            outcome: Some(v1::check_stream_response::Outcome::Batch(batch)),
        }
    }
}

/// Serves a unary call as tonic's generated code does.
fn unary<In: Message + Default + 'static, Out: Message + 'static>(
    request: Request<Incoming>,
    answer: impl Fn(In) -> Out + Send + 'static,
) -> Answer {
    let service = tower::service_fn(move |request: tonic::Request<In>| {
        ok(tonic::Response::new(answer(request.into_inner())))
    });
    Box::pin(async move {
        Grpc::new(ProstCodec::default())
            .unary(service, request)
            .await
    })
}

/// Serves a stream as tonic's generated code does.
fn streamed<In: Message + Default + 'static, Out: Message + 'static>(
    request: Request<Incoming>,
    answer: impl Fn(In) -> Out + Copy + Send + Sync + 'static,
) -> Answer {
    let service = tower::service_fn(move |request: tonic::Request<Streaming<In>>| {
        ok(tonic::Response::new(request.into_inner().map_ok(answer)))
    });
    Box::pin(async move {
        Grpc::new(ProstCodec::default())
            .streaming(service, request)
            .await
    })
}
