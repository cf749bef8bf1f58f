//! Constant load on a cluster: mints through the SDK at every serving node, verifications of the
//! tokens at every serving node, and registrations.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use chancery_client::{Client, Error, Identity, Minted, v1};
use chancery_load::offer;
use tokio::{sync::watch, task::JoinHandle};

use crate::{
    agent::{AUDIENCE, Agent, OWNER, mint_request, register},
    cluster::{Cluster, TRUST_DOMAIN, long_retries},
};

/// Mints per second that are offered to each serving node, unless [`RATE`] is set.
const MINTS_A_SECOND: u32 = 100;
/// When set, the number of mints per second that are offered to each serving node.
const RATE: &str = "CHANCERY_MEMBERSHIP_RATE";
/// The maximum number of mints at one node that wait for a response. On a machine that is too slow
/// for the rate, further mints are not offered.
const IN_FLIGHT: usize = 512;
/// The maximum number of tokens that wait to be verified.
const NEWEST: usize = 64;
/// How often the newest tokens are verified at every serving node.
const VERIFY_EVERY: Duration = Duration::from_millis(200);
/// How often an agent is registered.
const REGISTER_EVERY: Duration = Duration::from_millis(100);

/// Counts of the load's requests and their outcomes.
#[derive(Debug, Default)]
pub struct Tally {
    /// Mints that were asked for.
    pub offered: AtomicUsize,
    /// Mints that were due and not sent, since too many were waiting for a response.
    pub not_offered: AtomicUsize,
    /// Mints that were answered with a token.
    pub minted: AtomicUsize,
    /// First attempts without a response, after which the SDK tried again.
    pub failed_first_tries: AtomicU64,
    /// Successful verifications. A token counts once for each node that verified it.
    pub verified: AtomicUsize,
    /// An error message for each request that was refused, or that failed after all retries.
    pub failed: Mutex<Vec<String>>,
    /// Registrations whose outcome is unknown.
    pub unanswered: AtomicUsize,
    /// The ids of the agents whose registration was acknowledged, and the last consistency token.
    pub written: Mutex<(Vec<String>, String)>,
}

impl Tally {
    fn fail(&self, what: String) {
        self.failed.lock().unwrap().push(what);
    }
}

/// A running load generator that mints, verifies and registers at the serving nodes.
pub struct Load {
    /// The counts of the load's requests and outcomes so far.
    pub tally: Arc<Tally>,
    rate: u32,
    serving: watch::Sender<Vec<usize>>,
    tasks: Vec<JoinHandle<()>>,
    agent: Agent,
    clients: Vec<Arc<Client>>,
    newest: Arc<Mutex<Vec<Minted>>>,
    /// The positions of nodes that may stop serving at any moment.
    leaving: Arc<Mutex<BTreeSet<usize>>>,
}

impl Load {
    /// Starts the load at the default rate, against the first node only.
    pub async fn begin(cluster: &Cluster) -> Self {
        Self::begin_at(cluster, rate()).await
    }

    /// Starts the load at `rate` mints per second, against the first node only.
    pub async fn begin_at(cluster: &Cluster, rate: u32) -> Self {
        let mut load = Self {
            tally: Arc::default(),
            rate,
            serving: watch::Sender::new(vec![0]),
            tasks: Vec::new(),
            agent: Agent::register(cluster, "busy").await,
            clients: Vec::new(),
            newest: Arc::default(),
            leaving: Arc::default(),
        };
        load.serve(cluster, &[0]);
        load
    }

    /// Directs the load at the nodes in `serving`. Each gets its own stream of mints, from a client
    /// that prefers it and fails over to the others.
    pub fn serve(&mut self, cluster: &Cluster, serving: &[usize]) {
        self.serving.send_replace(serving.to_vec());
        for first in serving {
            let others = serving.iter().filter(|other| *other != first);
            let order: Vec<usize> = std::iter::once(first).chain(others).copied().collect();
            let client = Arc::new(self.agent.at(cluster, &order));
            self.clients.push(client.clone());
            let (now, mine) = (self.serving.subscribe(), serving.to_vec());
            self.tasks.push(tokio::spawn(mint_on(
                client,
                self.rate,
                move || *now.borrow() != mine,
                self.tally.clone(),
                self.newest.clone(),
            )));
        }
        let operator = |positions: &[usize]| {
            cluster.client(positions, Some(cluster.operator_identity()), long_retries())
        };
        let verifiers = serving
            .iter()
            .map(|position| (*position, operator(&[*position])))
            .collect();
        let certificate = self.agent.identity().certificate_thumbprint();
        let certificate = certificate.as_bytes().to_vec();
        self.spawn(serving, |load| {
            verify_on(
                verifiers,
                certificate,
                load.leaving.clone(),
                load.tally.clone(),
                load.newest.clone(),
            )
        });
        let registrar = operator(serving);
        self.spawn(serving, |load| register_on(registrar, load.tally.clone()));
    }

    /// Offers mints to this node as before, but no longer asks it to verify tokens.
    ///
    /// # Panics
    /// When a part of the load panicked.
    pub fn leave(&self, position: usize) {
        self.leaving.lock().unwrap().insert(position);
    }

    /// Runs `work` until the set of serving nodes changes or the load ends.
    fn spawn<F>(&mut self, serving: &[usize], work: impl FnOnce(&Self) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut now = self.serving.subscribe();
        let (mine, work) = (serving.to_vec(), work(self));
        self.tasks.push(tokio::spawn(async move {
            tokio::select! {
                () = work => {}
                _ = now.wait_for(|serving| *serving != mine) => {}
            }
        }));
    }

    /// Ends the load. Requests that still wait for a response are awaited first, since they count
    /// too.
    ///
    /// # Panics
    /// When a part of the load panicked.
    pub async fn end(self) -> Arc<Tally> {
        self.serving.send_replace(Vec::new());
        for task in self.tasks {
            task.await.unwrap();
        }
        for client in self.clients {
            let failed = client.statistics().failed_first_tries;
            let all = &self.tally.failed_first_tries;
            all.fetch_add(failed, Ordering::Relaxed);
        }
        self.tally
    }
}

fn rate() -> u32 {
    std::env::var(RATE).map_or(MINTS_A_SECOND, |rate| rate.parse().unwrap())
}

/// Mints at one node until `is_over`, and waits for the last responses.
async fn mint_on(
    client: Arc<Client>,
    rate: u32,
    is_over: impl Fn() -> bool,
    tally: Arc<Tally>,
    newest: Arc<Mutex<Vec<Minted>>>,
) {
    let mint = |_| {
        let client = client.clone();
        async move { client.mint(mint_request()).await }
    };
    let answered = |minted| match minted {
        Ok(minted) => {
            tally.minted.fetch_add(1, Ordering::Relaxed);
            let mut newest = newest.lock().unwrap();
            if newest.len() < NEWEST {
                newest.push(minted);
            }
        }
        Err(error) => tally.fail(format!("a mint: {error}")),
    };
    let offered = offer(rate, IN_FLIGHT, is_over, mint, answered).await;
    tally.offered.fetch_add(offered.sent, Ordering::Relaxed);
    tally
        .not_offered
        .fetch_add(offered.skipped, Ordering::Relaxed);
}

/// Periodically verifies a sample of new tokens at every serving node that is not leaving.
async fn verify_on(
    verifiers: Vec<(usize, Client)>,
    certificate: Vec<u8>,
    leaving: Arc<Mutex<BTreeSet<usize>>>,
    tally: Arc<Tally>,
    newest: Arc<Mutex<Vec<Minted>>>,
) {
    loop {
        tokio::time::sleep(VERIFY_EVERY).await;
        let tokens = std::mem::take(&mut *newest.lock().unwrap());
        // Verify a sample of at most four tokens.
        let every = tokens.len().div_ceil(4).max(1);
        for minted in tokens.into_iter().step_by(every) {
            for (position, verifier) in &verifiers {
                if leaving.lock().unwrap().contains(position) {
                    continue;
                }
                match verified(verifier, &minted, &certificate).await {
                    Ok(None) => drop(tally.verified.fetch_add(1, Ordering::Relaxed)),
                    Ok(Some(reason)) => {
                        tally.fail(format!("node {} refused a token: {reason}", position + 1));
                    }
                    Err(error) => {
                        tally.fail(format!("node {} verified nothing: {error}", position + 1));
                    }
                }
            }
        }
    }
}

async fn verified(
    verifier: &Client,
    minted: &Minted,
    certificate: &[u8],
) -> Result<Option<String>, Error> {
    let request = v1::VerifyRequest {
        token: minted.token.clone(),
        audience: AUDIENCE.to_owned(),
        certificate_sha256: certificate.to_vec(),
        min_revision: minted.consistency_token.clone(),
    };
    let response = verifier.verify_token(request).await?;
    Ok(match response.verdict() {
        v1::verify_response::Verdict::Valid => None,
        _ => Some(response.reason),
    })
}

async fn register_on(registrar: Client, tally: Arc<Tally>) {
    loop {
        tokio::time::sleep(REGISTER_EVERY).await;
        let identity = Identity::generate().unwrap();
        let id = format!(
            "spiffe://{TRUST_DOMAIN}/written/{}",
            hex::encode(&identity.public_key()[27..43])
        );
        let spec = v1::AgentSpec {
            id: id.clone(),
            owners: vec![OWNER.to_owned()],
            public_keys: vec![identity.public_key().to_vec()],
            ..v1::AgentSpec::default()
        };
        match register(&registrar, spec).await {
            Ok(response) => {
                let mut written = tally.written.lock().unwrap();
                written.0.push(id);
                written.1 = response.committed.unwrap().consistency_token;
            }
            // Not acknowledged, so the registration may be missing.
            Err(Error::Unavailable { .. } | Error::Unknown { .. }) => {
                tally.unanswered.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) => tally.fail(format!("a registration: {error}")),
        }
    }
}
