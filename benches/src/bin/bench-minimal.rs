//! The least that a token server can do on a node's libraries: the baseline of a mint's cost.
//!
//! It decodes a request, makes one ES256 signature and returns a constant token. It authenticates
//! no caller, checks no grant and records nothing. Its allocator and its batching of responses are
//! those of a node. It listens on loopback, and prints its address and certificate as JSON.

use std::{hint::black_box, sync::Arc};

use aws_lc_rs::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair},
};
use chancery_benches::{claims, key, raw, view};
use chancery_client::v1::{
    self,
    mint_stream_response::Outcome,
    token_service_server::{TokenService, TokenServiceServer},
};
use chancery_server_listener::listener::{BriefRequests, CoalescedWrites};
use chancery_tests::tls;
use futures::{TryStreamExt as _, stream::BoxStream};
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tonic::{Request, Response, Status, Streaming};
use tower::Service as _;

#[tokio::main]
async fn main() {
    let (certificate, key) = tls::self_signed(&["127.0.0.1"]);
    let config = tls::server_config(&certificate, &key, &[tls::HTTP2]);
    let acceptor = TlsAcceptor::from(config);
    let tokens = TokenServiceServer::new(Tokens(Arc::new(Signer::generate())));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    println!("{}", serde_json::json!([address, certificate.pem()]));
    loop {
        let (tcp, _) = listener.accept().await.unwrap();
        tokio::spawn(serve(tcp, acceptor.clone(), tokens.clone()));
    }
}

async fn serve(tcp: TcpStream, acceptor: TlsAcceptor, tokens: TokenServiceServer<Tokens>) {
    tcp.set_nodelay(true).unwrap();
    let Ok(tls) = acceptor.accept(tcp).await else {
        return;
    };
    let requests = BriefRequests::default();
    let announcer = requests.clone();
    let service = service_fn(move |request: http::Request<Incoming>| {
        announcer.announce(true);
        tokens.clone().call(request)
    });
    let io = TokioIo::new(CoalescedWrites::new(tls));
    let connection = http2::Builder::new(requests.clone()).serve_connection(io, service);
    // The client reports a failed connection.
    let _ = requests.drive(connection).await;
}

struct Signer {
    key: EcdsaKeyPair,
    input: Vec<u8>,
    response: v1::MintResponse,
}

impl Signer {
    fn generate() -> Self {
        let claims = claims();
        Self {
            key: EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap(),
            input: raw::signing_input(),
            response: v1::MintResponse {
                token: key().token(&claims).unwrap(),
                expires_at: claims.exp,
                expires_in: 300,
                token_id: claims.jti.to_string(),
                consistency_token: view(0).consistency_token().to_string(),
                settling: false,
            },
        }
    }

    fn mint(&self) -> v1::MintResponse {
        black_box(self.key.sign(&SystemRandom::new(), &self.input).unwrap());
        self.response.clone()
    }
}

struct Tokens(Arc<Signer>);

type Answer<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl TokenService for Tokens {
    async fn mint(&self, _: Request<v1::MintRequest>) -> Answer<v1::MintResponse> {
        Ok(Response::new(self.0.mint()))
    }

    type MintStreamStream = BoxStream<'static, Result<v1::MintStreamResponse, Status>>;

    async fn mint_stream(
        &self,
        request: Request<Streaming<v1::MintStreamRequest>>,
    ) -> Answer<Self::MintStreamStream> {
        let signer = self.0.clone();
        let answer = move |message: v1::MintStreamRequest| v1::MintStreamResponse {
            sequence: message.sequence,
            outcome: Some(Outcome::Response(signer.mint())),
            ..Default::default()
        };
        Ok(Response::new(Box::pin(request.into_inner().map_ok(answer))))
    }

    async fn exchange(&self, _: Request<v1::ExchangeRequest>) -> Answer<v1::MintResponse> {
        Err(only_mints())
    }

    async fn nonce(&self, _: Request<v1::NonceRequest>) -> Answer<v1::NonceResponse> {
        Err(only_mints())
    }

    async fn redeem(&self, _: Request<v1::RedeemRequest>) -> Answer<v1::VerifyResponse> {
        Err(only_mints())
    }

    async fn verify(&self, _: Request<v1::VerifyRequest>) -> Answer<v1::VerifyResponse> {
        Err(only_mints())
    }
}

fn only_mints() -> Status {
    Status::unimplemented("the minimal server only mints")
}
