//! The process of a verifier: the SDK's own verifier, which follows the cluster over connections of
//! its own and verifies the tokens of bearers.

use std::{sync::Arc, time::Duration};

use chancery_client::{Expectations, Proof, Rejected, Verifier, VerifierConfig};
use chancery_consensus::{Connection, Transport as _};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tonic::transport::{Channel, Endpoint};

use crate::{
    board::Board,
    clock::MachineClock,
    network::{Network, Port, address_of},
    oracle::{Minted, Moments, Oracle},
};

/// The number of the first verifier's machine.
pub const VERIFIERS: u64 = 1 << 16;
/// The HTTP/2 ping interval. It and the timeouts below match the SDK's.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// What a process is started with.
pub struct Setup {
    pub number: u64,
    pub clock: Arc<MachineClock>,
    pub network: Network,
    pub oracle: Arc<Mutex<Oracle>>,
    pub board: Board,
    pub seed: u64,
    /// The nodes that the verifier connects to, in the order in which it tries them.
    pub nodes: Vec<u64>,
    /// The max age (V) that it asks for; none: the cluster's default.
    pub max_age_ms: Option<u64>,
    pub pause_us: u64,
}

pub async fn run(setup: Setup) {
    let mut random = fastrand::Rng::with_seed(setup.seed);
    let channels = setup.nodes.iter().map(|node| channel(&setup, *node));
    let config = VerifierConfig {
        max_age: setup.max_age_ms.map(Duration::from_millis),
        clock: setup.clock.clone(),
        ..VerifierConfig::default()
    };
    let verifier = Verifier::follow_simulated(channels.collect(), config);
    setup.board.verifies(setup.number, verifier.clone());
    let setup = Arc::new(setup);
    loop {
        let pause = random.u64(setup.pause_us / 2..setup.pause_us * 2);
        tokio::time::sleep(Duration::from_micros(pause)).await;
        let is_fresh = verifier.age().is_some();
        let signed = {
            let mut oracle = setup.oracle.lock();
            oracle.verifies(setup.number, is_fresh);
            oracle.signed(&mut random)
        };
        if let Some(minted) = signed {
            tokio::spawn(verify(setup.clone(), verifier.clone(), minted));
        }
    }
}

/// Verifies one token with the SDK's verifier, and has the oracle check any acceptance.
async fn verify(setup: Arc<Setup>, verifier: Verifier, minted: Minted) {
    let began_us = setup.oracle.lock().true_us;
    let expected = Expectations::of(minted.claims.aud.clone());
    let token = minted.token.as_deref().unwrap_or_default();
    let verdict = verifier.verify(token, &expected, &Proof::default()).await;
    let boot_ns = setup.clock.boot_ns();
    let mut oracle = setup.oracle.lock();
    oracle.counts.verifications += 1;
    match verdict {
        Ok(accepted) => {
            let moments = Moments { boot_ns, began_us };
            let verifier = (setup.number, setup.max_age_ms);
            oracle.verified(verifier, &minted, accepted.standing(), moments);
        }
        Err(Rejected::Stale) => oracle.counts.stale += 1,
        Err(_) => {}
    }
}

/// A connection like the SDK's own, without TLS.
fn channel(setup: &Setup, node: u64) -> Channel {
    let address = address_of(node, Port::Api);
    let wire = Arc::new(setup.network.plug(setup.number));
    let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("an address");
    endpoint
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .connect_with_connector_lazy(tower::service_fn(move |_| {
            let (wire, address) = (wire.clone(), address.clone());
            async move {
                let dialled = tokio::time::timeout(CONNECT_TIMEOUT, wire.dial(&address)).await;
                let dialled: Box<dyn Connection> =
                    dialled.map_err(|_| std::io::Error::from(std::io::ErrorKind::TimedOut))??;
                Ok::<_, std::io::Error>(TokioIo::new(dialled))
            }
        }))
}
