//! Generates load through the load balancer, and records the outcome of each request.

use std::{
    collections::{BTreeSet, HashMap},
    ops::RangeInclusive,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use chancery_tests::{
    calls::now_ms,
    oauth::{AssertingClient, TOKEN_FORM},
};
use futures::future::join_all;
use rustls::ClientConfig;
use tokio::{sync::RwLock, time::sleep};

use crate::{
    http_client::{Answer, HttpClient},
    readers::{Readers, key_id},
};

/// Each client's average pause between two tokens.
const PAUSE_MS: u64 = 8_000;
/// The number of JWKS readers that share a connection. Sharing avoids most TLS handshakes.
const READERS_PER_CONNECTION: usize = 10;

pub struct Load {
    pub balancer: String,
    pub tls: Arc<ClientConfig>,
    pub spring: String,
    pub calls_spring: AtomicBool,
    pub readers: Readers,
    /// Pauses the clients: each request holds a read lock, and the drill takes the write lock while
    /// it advances the clock.
    pub running: RwLock<()>,
    pub tally: Mutex<Tally>,
}

#[derive(Default)]
pub struct Tally {
    pub tokens: usize,
    pub fetches: usize,
    /// The `kid` of every token.
    pub keys: BTreeSet<String>,
    /// The `kid` of every shared key that the cluster has listed.
    pub shared_keys: BTreeSet<String>,
    /// When the Spring example service accepted each token, by `jti`.
    pub calls: HashMap<String, u64>,
    pub failures: Vec<Failure>,
}

pub struct Failure {
    pub during_ms: RangeInclusive<u64>,
    pub request: &'static str,
    pub answer: Answer,
}

impl Load {
    /// Repeatedly requests a token, has all JWKS readers verify it, and calls the Spring example
    /// service with it. Never returns.
    pub async fn run_client(self: Arc<Self>, client: AssertingClient) {
        let (mut cluster, mut spring) = (self.connect(), HttpClient::new(&self.spring, None));
        loop {
            sleep(Duration::from_millis(fastrand::u64(..2 * PAUSE_MS))).await;
            // Skip this turn if the clients are paused. Waiting for the lock would make all of them
            // resume at once.
            let Ok(_running) = self.running.try_read() else {
                continue;
            };
            let Some((token, id)) = self.token(&mut cluster, &client).await else {
                continue;
            };
            let began = now_ms();
            if self.calls_spring.load(Ordering::SeqCst)
                && self
                    .ok("Spring", began, spring.get("/balance", Some(&token)).await)
                    .is_some()
            {
                self.tally.lock().unwrap().calls.insert(id, began);
            }
        }
    }

    /// Requests a token, and has all JWKS readers verify it. Returns the token and its `jti`, or
    /// `None` if the request or the signature check failed.
    pub async fn token(
        &self,
        cluster: &mut HttpClient,
        client: &AssertingClient,
    ) -> Option<(String, String)> {
        let began = now_ms();
        let token = access_token(&self.ok(
            "token",
            began,
            cluster.post("/oauth/token", client.sign(TOKEN_FORM)).await,
        )?);
        let (id, refusal) = self.readers.verify(&token);
        if let Some(why) = refusal {
            self.ok("JWKS reader", began, (401, why));
        }
        let mut tally = self.tally.lock().unwrap();
        tally.tokens += 1;
        tally.keys.insert(key_id(&token));
        (!id.is_empty()).then_some((token, id))
    }

    pub async fn refresh(&self, readers: impl Iterator<Item = usize>) {
        let fetch = async |readers: &[usize]| {
            let mut cluster = self.connect();
            for reader in readers {
                let began = now_ms();
                if let Some(text) = self.ok(
                    "JWKS",
                    began,
                    cluster.get("/.well-known/jwks.json", None).await,
                ) {
                    self.readers.store(*reader, text);
                    self.tally.lock().unwrap().fetches += 1;
                }
            }
        };
        join_all(
            Vec::from_iter(readers)
                .chunks(READERS_PER_CONNECTION)
                .map(fetch),
        )
        .await;
    }

    pub fn connect(&self) -> HttpClient {
        HttpClient::new(&self.balancer, Some(&self.tls))
    }

    /// Returns the body if the status is 200. Otherwise records a failure, and returns `None`.
    fn ok(&self, request: &'static str, began_ms: u64, answer: Answer) -> Option<String> {
        if answer.0 == 200 {
            return Some(answer.1);
        }
        let during_ms = began_ms..=now_ms();
        self.tally.lock().unwrap().failures.push(Failure {
            during_ms,
            request,
            answer,
        });
        None
    }
}

pub fn access_token(response: &str) -> String {
    let response: serde_json::Value = serde_json::from_str(response).unwrap();
    response["access_token"].as_str().unwrap().to_owned()
}
