//! A service that repeats one check of a token's claims.

use chancery_client::{
    Client,
    v1::{
        self, check_stream_response::Outcome, revocation_service_client::RevocationServiceClient,
    },
};
use chancery_credential::UnverifiedToken;
use chancery_tests::until::until;
use futures::channel::mpsc;
use tokio::sync::Mutex;
use tonic::{Streaming, transport::Channel};

/// How checks reach the server.
#[derive(Clone, Copy)]
pub enum CheckForm {
    Unary,
    /// On one stream, with this many checks in each message.
    Streamed(usize),
}

/// A connected service.
pub struct CheckCaller(Calls);

enum Calls {
    Unary(RevocationServiceClient<Channel>, v1::CheckRequest),
    Streamed {
        request: v1::CheckStreamRequest,
        requests: mpsc::UnboundedSender<v1::CheckStreamRequest>,
        responses: Mutex<Streaming<v1::CheckStreamResponse>>,
    },
}

impl CheckCaller {
    pub async fn connect(client: &Client, token: &str, form: CheckForm) -> Self {
        let mut service = RevocationServiceClient::new(client.channel().unwrap());
        let CheckForm::Streamed(batch) = form else {
            let request = v1::CheckRequest {
                credential: Some(v1::check_request::Credential::Facts(facts(token))),
                ..v1::CheckRequest::default()
            };
            return Self(Calls::Unary(service, request));
        };
        let credential = Some(v1::credential::Credential::Facts(facts(token)));
        let (requests, sent) = mpsc::unbounded();
        Self(Calls::Streamed {
            request: v1::CheckStreamRequest {
                credentials: vec![v1::Credential { credential }; batch],
                ..v1::CheckStreamRequest::default()
            },
            requests,
            responses: Mutex::new(service.check_stream(sent).await.unwrap().into_inner()),
        })
    }

    /// Sends one request. It retries, because a node may lose its read lease while Callgrind writes
    /// its counts.
    pub async fn check(&self) {
        until("the token was valid", || self.try_check()).await;
    }

    async fn try_check(&self) -> Option<()> {
        let is_valid = match &self.0 {
            Calls::Unary(service, request) => {
                let response = service.clone().check(request.clone()).await;
                response.ok()?.into_inner().in_force
            }
            Calls::Streamed {
                request,
                requests,
                responses,
            } => {
                requests.unbounded_send(request.clone()).unwrap();
                let response = responses.lock().await.message().await.unwrap().unwrap();
                matches!(response.outcome?, Outcome::Batch(it) if it.results.iter().all(|it| it.in_force))
            }
        };
        is_valid.then_some(())
    }
}

/// What a service sends to check a token that was not exchanged.
fn facts(token: &str) -> v1::TokenFacts {
    let token = UnverifiedToken::parse(token).unwrap();
    let claims = token.claims();
    v1::TokenFacts {
        token_id: claims.jti.to_string(),
        revision: claims.rev.0,
        agents: vec![claims.sub.to_string()],
        owners: claims.own.iter().map(ToString::to_string).collect(),
        grant_sets: claims.set.iter().map(ToString::to_string).collect(),
        ancestors: Vec::new(),
        issued_at: claims.iat,
        expires_at: claims.exp,
        key_id: token.key_id().to_string(),
    }
}
