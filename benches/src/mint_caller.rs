//! An SDK client that repeats one mint over a given transport.

use chancery_client::{Client, MintStream, v1::MintRequest};
use chancery_tests::{agent::mint_request, until::until};
use tokio::sync::Mutex;

/// How mints reach the server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// One call for each mint, as the SDK of `b7da7d17` sends sequential mints.
    Unary,
    /// One stream that stays open.
    Stream,
    /// Whichever `Client::mint` chooses.
    Automatic,
}

/// A connected client.
pub struct MintCaller {
    client: Client,
    request: MintRequest,
    stream: Option<Mutex<MintStream>>,
}

impl MintCaller {
    /// Connects and mints once, so that later requests carry a consistency token, as a user's do.
    pub async fn connect(client: Client, transport: Transport) -> Self {
        let (mut request, mut stream) = (mint_request(), None);
        let first = client.mint(mint_request()).await.unwrap();
        match transport {
            // The SDK never streams a mint whose caller has set this field.
            Transport::Unary => request.min_revision = first.consistency_token,
            Transport::Stream => stream = Some(Mutex::new(client.mint_stream().await.unwrap())),
            Transport::Automatic => {}
        }
        Self {
            client,
            request,
            stream,
        }
    }

    /// Obtains one token, with retries.
    ///
    /// # Panics
    /// If the server keeps refusing.
    pub async fn mint(&self) {
        let minted = match &self.stream {
            None => self.client.mint(self.request.clone()).await.unwrap(),
            Some(stream) => {
                until("the stream returned a token", || async {
                    let mut stream = stream.lock().await;
                    stream.send(self.request.clone()).await.unwrap();
                    stream.receive().await.unwrap().1.ok()
                })
                .await
            }
        };
        assert!(!minted.token.is_empty());
    }
}
