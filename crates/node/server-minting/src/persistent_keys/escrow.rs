//! The key-encryption keys (sealing keys) that this process holds for its peers.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use chancery_credential::NodeNumber;
use chancery_revocation::{BootTime, Clock};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{
    DEPOSIT_INTERVAL,
    protocol::{EscrowRequest, EscrowResponse, SealingKey},
};

/// The maximum number of sealing keys held per peer: two in use, and one more during rotation.
pub(super) const MAX_KEYS: usize = 3;
/// How long the depositing process must be silent before another process can retrieve its keys.
const SILENCE: Duration = DEPOSIT_INTERVAL.saturating_mul(4);

/// The sealing keys that peers have deposited. A key is not returned while the depositing process
/// is alive, so a copy of a running node's disk cannot retrieve it.
#[derive(Debug)]
pub struct Escrow<C> {
    peers: Mutex<BTreeMap<NodeNumber, Peer>>,
    /// Whether this node signs with a persistent signing key that verifiers know.
    signs: AtomicBool,
    has_es256_clients: AtomicBool,
    /// Notified when a peer has restarted, and so has lost the keys deposited with it.
    pub(super) restarted: Arc<Notify>,
    clock: C,
}

#[derive(Debug, Default)]
struct Peer {
    keys: Vec<SealingKey>,
    /// When the peer last proved that it holds its signing keys; `None` after it announced its
    /// shutdown.
    heard: Option<BootTime>,
    /// When the peer last asked to get its sealing keys back.
    wanted: Option<BootTime>,
}

impl Peer {
    /// Whether this looks like a restarted peer's first request for keys. A peer repeats the
    /// request while it lacks a key, and reacting every time would put two such peers in a loop.
    fn is_first_request(&mut self, now: BootTime) -> bool {
        let before = self.wanted.replace(now);
        before.is_none_or(|before| now.since(before) >= Some(DEPOSIT_INTERVAL))
    }
}

impl<C: Clock> Escrow<C> {
    pub fn new(clock: C) -> Self {
        Self {
            peers: Mutex::default(),
            signs: AtomicBool::new(false),
            has_es256_clients: AtomicBool::new(false),
            restarted: Arc::default(),
            clock,
        }
    }

    /// Sets the status that this node reports to its peers: whether it signs with a persistent key
    /// that verifiers know, and whether it was recently asked for an ES256 token.
    pub(super) fn set_status(&self, signs: bool, has_es256_clients: bool) {
        (self.has_es256_clients).store(has_es256_clients, Ordering::Release);
        self.signs.store(signs, Ordering::Release);
    }

    /// Forgets the key-encryption keys that peers have deposited here. Call this if this node is
    /// not a core node, because only core nodes get those peers' heartbeats. Without heartbeats, a
    /// running peer would look stopped, and this node would return the peer's keys to anyone with a
    /// copy of its disk.
    pub(super) fn clear(&self) {
        self.peers.lock().clear();
    }

    /// Stores the sealing keys that node `from` deposits, and returns those of its own deposits
    /// that it asks for. Returns none within `SILENCE` of its last deposit, unless that deposit
    /// announced a shutdown. The request's signatures must already be verified.
    pub(super) fn exchange(&self, from: NodeNumber, request: &EscrowRequest) -> EscrowResponse {
        let now = self.clock.now().boot;
        let mut peers = self.peers.lock();
        let is_new = !peers.contains_key(&from);
        let peer = peers.entry(from).or_default();
        let is_first_request = !request.wanted.is_empty() && peer.is_first_request(now);
        if is_new || is_first_request {
            self.restarted.notify_one();
        }
        for (key, _) in &request.kept {
            peer.keys.retain(|kept| kept.issuer != key.issuer);
            peer.keys.push(key.clone());
            peer.heard = (!request.leaving).then_some(now);
        }
        let too_many = peer.keys.len().saturating_sub(MAX_KEYS);
        peer.keys.drain(..too_many);
        let silent_for = peer.heard.map(|heard| now.since(heard).unwrap_or_default());
        let too_early = silent_for.is_some_and(|silent| silent < SILENCE);
        let is_wanted = |key: &&SealingKey| !too_early && request.wanted.contains(&key.issuer);
        EscrowResponse {
            returned: peer.keys.iter().filter(is_wanted).cloned().collect(),
            too_early,
            signs: self.signs.load(Ordering::Acquire),
            has_es256_clients: self.has_es256_clients.load(Ordering::Acquire),
        }
    }
}

#[cfg(test)]
mod tests {
    use chancery_credential::IssuerNumber;
    use chancery_revocation::Now;
    use futures::FutureExt as _;

    use super::*;

    const NODE: NodeNumber = NodeNumber(2);

    #[derive(Clone, Default)]
    struct Time(Arc<Mutex<Duration>>);

    impl Clock for Time {
        fn now(&self) -> Now {
            Now {
                wall: 0,
                boot: BootTime(0).plus(*self.0.lock()),
            }
        }
    }

    #[derive(Default)]
    struct Peers {
        time: Time,
    }

    impl Peers {
        fn pass(&self, time: Duration) {
            *self.time.0.lock() += time;
        }
    }

    fn key(issuer: u32) -> SealingKey {
        SealingKey {
            issuer: IssuerNumber(issuer),
            key: [7; 32],
        }
    }

    fn leaves(escrow: &Escrow<Time>, issuer: u32, leaving: bool) {
        let request = EscrowRequest {
            kept: vec![(key(issuer), Vec::new())],
            leaving,
            ..EscrowRequest::default()
        };
        escrow.exchange(NODE, &request);
    }

    fn wants(escrow: &Escrow<Time>, issuer: u32) -> EscrowResponse {
        let request = EscrowRequest {
            wanted: vec![IssuerNumber(issuer)],
            ..EscrowRequest::default()
        };
        escrow.exchange(NODE, &request)
    }

    #[test]
    fn a_copied_disk_gets_no_sealing_key_while_the_node_is_alive() {
        let peers = Peers::default();
        let escrow = Escrow::new(peers.time.clone());
        for _ in 0..100 {
            leaves(&escrow, 7, false);
            peers.pass(DEPOSIT_INTERVAL);
            let thief = wants(&escrow, 7);
            assert!(thief.too_early && thief.returned.is_empty());
        }
        // The node crashes, and its next process asks.
        peers.pass(SILENCE);
        let answer = wants(&escrow, 7);
        assert_eq!((answer.too_early, answer.returned), (false, vec![key(7)]));
    }

    #[test]
    fn keys_are_returned_immediately_after_a_clean_shutdown() {
        let peers = Peers::default();
        let escrow = Escrow::new(peers.time.clone());
        leaves(&escrow, 7, false);
        leaves(&escrow, 7, true);
        assert_eq!(wants(&escrow, 7).returned, [key(7)]);
        assert_eq!(wants(&escrow, 8).returned, []);
    }

    #[test]
    fn repeated_key_requests_signal_only_one_peer_restart() {
        let peers = Peers::default();
        let escrow = Escrow::new(peers.time.clone());
        let is_deposited = || escrow.restarted.notified().now_or_never().is_some();
        wants(&escrow, 7);
        assert!(is_deposited());
        for _ in 0..100 {
            peers.pass(DEPOSIT_INTERVAL / 10);
            wants(&escrow, 7);
            assert!(
                !is_deposited(),
                "two that lack a key would never stop asking"
            );
        }
        leaves(&escrow, 8, false);
        peers.pass(DEPOSIT_INTERVAL);
        wants(&escrow, 8);
        assert!(is_deposited(), "its next process");
    }

    #[test]
    fn only_the_newest_keys_are_kept() {
        let peers = Peers::default();
        let escrow = Escrow::new(peers.time.clone());
        for issuer in 1..=10 {
            leaves(&escrow, issuer, true);
        }
        assert_eq!(wants(&escrow, 7).returned, []);
        assert_eq!(wants(&escrow, 8).returned, [key(8)]);
    }
}
