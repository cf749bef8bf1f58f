//! Each node's own persistent ES256 keys ("lasting issuers"), which survive a restart.
//!
//! The [shared key](crate::shared_key) replaces these keys. They are used only below cluster
//! version 24, and after an upgrade until the first shared key starts to sign. This module must
//! stay compatible with nodes of earlier releases, so it gets no new features.
//!
//! ```text
//! registered ─► published for a while ─► signs for most of a day ─► retired
//!   │                                      ▲
//!   ├─► the encrypted key: this node's disk ──► the next process
//!   └─► its key-encryption key: peers' memory ──┘
//! ```
//!
//! - `plan`: when a key signs, and when the next one is registered. Pure;
//! - `keys`: generates private keys, and decrypts those of the previous process;
//! - `escrow`: the key-encryption keys (sealing keys) that this process holds for its peers;
//! - `protocol`: the signed messages that deposit sealing keys and get them back.

mod escrow;
mod keys;
mod plan;
mod protocol;

use std::{sync::Arc, time::Duration};

use chancery_authority::{EpochRecord, IssuerRecord, MAX_REVOKED_TOKENS, State};
use chancery_credential::{IssuerNumber, KeyBytes, NodeNumber, SigningKey};
use chancery_machine::SystemClock;
use chancery_revocation::BootTime;
use futures::future::join_all;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};
use zeroize::Zeroizing;

use self::{
    plan::{ClusterState, KeyTiming},
    protocol::{EscrowRequest, EscrowResponse, Parties, SealingKey, exchange_keys},
};
use crate::signing_keys::{
    IssuerCommands, KeyKind, PersistentIssuer, Sealing, SeedSource, Signer,
    sealed::{Files, KeyBinding, Sealed},
};

pub use escrow::Escrow;

/// How often the state is polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The polling interval while this process lacks a key.
const ASK_EVERY: Duration = Duration::from_millis(200);
/// How often sealing keys are deposited with peers again, which also serves as a heartbeat.
const DEPOSIT_INTERVAL: Duration = Duration::from_secs(2);
const PEER_WAIT: Duration = Duration::from_secs(1);
/// How long a new process refuses ES256 tokens while a peer that does not answer may have its key.
const LONGEST_RECOVERY: Duration = Duration::from_secs(30);
/// How long a process that shuts down waits for peers to accept its sealing keys.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);
/// Until a process is this old, verifiers are no more likely to have its in-memory signing key than
/// a new persistent key.
const JUST_STARTED: Duration = Duration::from_secs(10 * 60);

/// Keeps this node supplied with a persistent signing key.
pub struct PersistentIssuers {
    commands: IssuerCommands,
    signer: Arc<Signer>,
    escrow: Arc<Escrow<SystemClock>>,
    draw_seed: SeedSource,
    outside_key: Option<Zeroizing<Vec<u8>>>,
    files: Files,
    held: Vec<LoadedKey>,
    /// When the sealing keys were last deposited with peers.
    deposited_at: Option<BootTime>,
    /// Whether most minting nodes sign with persistent keys that verifiers know. `None` until a peer
    /// has answered.
    others_sign: Option<bool>,
    started: BootTime,
    /// Since when this process has had a registered in-memory signing key.
    present_since: Option<BootTime>,
    /// Whether the key files were deleted, after the switch to a shared key.
    has_deleted_files: bool,
}

/// A persistent signing key that this process has loaded.
struct LoadedKey {
    issuer: Arc<PersistentIssuer>,
    made: KeyMetadata,
    is_saved: bool,
}

/// The result of a sealing key exchange with all peers.
struct EscrowOutcome {
    /// The number of peers that responded.
    answered: usize,
    /// The signing keys whose sealing keys no peer has.
    lost: Vec<IssuerNumber>,
}

/// A persistent key's sealing key, encrypted copies, and delay between publication and use.
struct KeyMetadata {
    /// The key-encryption key, which is deposited with peers.
    sealing_key: [u8; 32],
    sealed: Vec<Sealed>,
    lead: Duration,
}

/// The part of the replicated state that the management of persistent keys needs.
struct Facts {
    is_allowed: bool,
    uses_shared_key: bool,
    minting_nodes: usize,
    open: Vec<Arc<IssuerRecord>>,
    /// The open issuers that have used half of their capacity for revoked token ids.
    filling: Vec<IssuerNumber>,
    is_core: bool,
    /// The other core nodes that mint. They hold the keys that decrypt this node's persistent keys.
    peers: Vec<NodeNumber>,
    /// The other minting nodes, besides `peers`, whose persistent keys are old enough for verifiers
    /// to know them.
    established: Vec<NodeNumber>,
    /// Whether any other minting node has a persistent key that is old enough for verifiers to know
    /// it.
    has_established: bool,
    epoch: Option<EpochRecord>,
    log_time_ms: u64,
}

impl Facts {
    fn read(state: &State, node: NodeNumber) -> Self {
        let core = state.core_nodes();
        let (peers, others): (Vec<_>, Vec<_>) = (state.nodes())
            .filter(|peer| peer.number != node && peer.mints())
            .map(|peer| peer.number)
            .partition(|peer| core.contains(peer));
        let is_established = |peer: &NodeNumber| {
            let mut ages =
                (state.persistent_keys_of(*peer)).filter_map(|key| key.age_ms(state.log_time_ms()));
            ages.any(|age| Duration::from_millis(age) >= plan::FIRST_LEAD)
        };
        Self {
            is_core: state.is_core(node),
            has_established: peers.iter().chain(&others).any(is_established),
            established: others.into_iter().filter(is_established).collect(),
            uses_shared_key: !state.has_per_node_es256(),
            minting_nodes: state.minting_nodes(),
            is_allowed: state.version() >= PERSISTENT_KEYS_SINCE
                && state.node(node).is_some_and(|node| node.mints()),
            open: state.persistent_keys_of(node).cloned().collect(),
            filling: (state.persistent_keys_of(node).map(|record| record.number))
                .filter(|number| state.revoked_tokens(*number) > MAX_REVOKED_TOKENS / 2)
                .collect(),
            peers,
            epoch: state.epoch(),
            log_time_ms: state.log_time_ms(),
        }
    }

    fn known(&self, held: &[LoadedKey]) -> Vec<KeyTiming> {
        let known = held.iter().filter_map(|held| {
            let mut open = self.open.iter();
            let record = open.find(|record| record.number == held.issuer.number)?;
            Some(KeyTiming {
                number: record.number,
                age: Duration::from_millis(record.age_ms(self.log_time_ms)?),
                lead: held.made.lead,
                is_filling: self.filling.contains(&record.number),
            })
        });
        known.collect()
    }
}

impl PersistentIssuers {
    pub fn new(
        commands: IssuerCommands,
        signer: Arc<Signer>,
        escrow: Arc<Escrow<SystemClock>>,
        draw_seed: SeedSource,
        sealing: Sealing,
    ) -> Self {
        // Wait for a persistent key by default: JWKS-only verifiers would not know this process's
        // in-memory key.
        signer.await_persistent(true);
        Self {
            commands,
            signer,
            escrow,
            draw_seed,
            outside_key: sealing.outside_key,
            files: Files::new(sealing.data_dir.join("lasting-issuers")),
            held: Vec::new(),
            deposited_at: None,
            others_sign: None,
            started: SystemClock::boot(),
            present_since: None,
            has_deleted_files: false,
        }
    }

    /// Runs until the node drains, then deposits the sealing keys for the next process.
    pub async fn run(mut self, drain: CancellationToken) {
        tokio::select! {
            () = self.keep() => {}
            () = drain.cancelled() => {}
        }
        self.signer.set_persistent(None);
        // Deposit with every peer, even one that is still starting, because any of them may restart
        // next.
        let facts = self.facts();
        if !facts.open.iter().any(|record| self.holds(record.number)) {
            return;
        }
        let leaving = async {
            while self.exchange_with_peers(&facts, &[], true).await.answered < facts.peers.len() {
                tokio::time::sleep(ASK_EVERY).await;
            }
        };
        let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, leaving).await;
    }

    async fn keep(&mut self) {
        while self.commands.consensus.view().freshness().is_none() {
            let _ = self.commands.consensus.renew_lease_now(PEER_WAIT).await;
        }
        let restarted = self.escrow.restarted.clone();
        loop {
            let pause = self.look().await;
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = restarted.notified() => self.deposited_at = None,
            }
        }
    }

    fn facts(&self) -> Facts {
        let node = self.commands.consensus.node();
        (self.commands.consensus).read_state(|state| Facts::read(state, node))
    }

    /// Runs one round of recovering, depositing, activating and rotating persistent keys. Returns
    /// how long to sleep.
    async fn look(&mut self) -> Duration {
        let facts = self.facts();
        let is_open = |held: &LoadedKey| {
            let mut open = facts.open.iter();
            open.any(|record| record.number == held.issuer.number)
        };
        self.held.retain(is_open);
        if !facts.is_core || facts.uses_shared_key {
            self.escrow.clear();
        }
        if facts.uses_shared_key {
            self.wind_down().await;
            return POLL_INTERVAL;
        }
        if !facts.is_allowed {
            self.signer.set_persistent(None);
            self.signer.await_persistent(false);
            return POLL_INTERVAL;
        }
        let now = SystemClock::boot();
        if self.signer.active().is_some() {
            self.present_since.get_or_insert(now);
        }
        let (mut lost, mut wanted) = self.open_files(&facts).await;
        if self
            .deposited_at
            .is_none_or(|at| now.since(at) >= Some(DEPOSIT_INTERVAL))
            || !wanted.is_empty()
        {
            lost.extend(self.exchange_with_peers(&facts, &wanted, false).await.lost);
            wanted.retain(|record| !lost.contains(&record.number) && !self.holds(record.number));
        }
        for number in lost {
            warn!(
                issuer = %number,
                "a persistent signing key is lost: verifiers that rarely fetch the JWKS will \
                 refuse this node's ES256 tokens until they have fetched its new key"
            );
            if !self.commands.retire(number, "its key is lost").await {
                return POLL_INTERVAL;
            }
        }
        let waited = self.present_since.and_then(|since| now.since(since));
        self.others_sign = match self.others_sign {
            // An emergency rotation retires the peers' persistent keys. So `others_sign` stays true
            // only while some other node still has a persistent key that verifiers know.
            Some(signs) => Some(signs && facts.has_established),
            // If no peer has answered in time, assume that no other node signs with a persistent
            // key.
            None => (waited >= Some(LONGEST_RECOVERY)).then_some(false),
        };
        if !wanted.is_empty() && waited.is_none_or(|waited| waited < LONGEST_RECOVERY) {
            self.signer.await_persistent(true);
            return ASK_EVERY;
        }
        self.choose(&facts).await;
        self.replace(&facts).await
    }

    /// Cleans up after the cluster has switched to a shared key: wipes this node's persistent keys
    /// once the voters have retired them. Until they are retired, the node can sign with them while
    /// it fetches the shared key.
    async fn wind_down(&mut self) {
        if (self.signer.lasting()).is_none_or(|key| !self.holds(key.number)) {
            self.signer.set_persistent(None);
        }
        if self.held.is_empty() && !self.has_deleted_files {
            let files = self.files.clone();
            let _ = tokio::task::spawn_blocking(move || files.keep_only(&[])).await;
            self.has_deleted_files = true;
        }
    }

    fn holds(&self, number: IssuerNumber) -> bool {
        self.held.iter().any(|held| held.issuer.number == number)
    }

    /// Deposits the sealing keys with the peers, and requests those of the `wanted` issuers.
    async fn exchange_with_peers(
        &mut self,
        facts: &Facts,
        wanted: &[Arc<IssuerRecord>],
        leaving: bool,
    ) -> EscrowOutcome {
        for index in 0..self.held.len() {
            let Some(held) = self.held.get(index).filter(|held| !held.is_saved) else {
                continue;
            };
            let is_saved = self
                .save(held.issuer.key.public().key_id(), &held.made)
                .await;
            if let Some(held) = self.held.get_mut(index) {
                held.is_saved = is_saved;
            }
        }
        let numbers: Vec<_> = wanted.iter().map(|record| record.number).collect();
        let consensus = &self.commands.consensus;
        let asked = facts.peers.iter().map(|peer| {
            let request = self.request(*peer, &numbers, leaving);
            exchange_keys(consensus, *peer, request, PEER_WAIT)
        });
        let answers = join_all(asked).await;
        let heard = || answers.iter().flatten();
        metrics::gauge!("chancery_sealing_key_keepers").set(heard().count() as f64);
        if heard().next().is_some() {
            let replicas = match leaving {
                true => Vec::new(),
                false => self.sample_replicas(facts).await,
            };
            let mut signing = heard().filter(|answer| answer.signs).count();
            if replicas.iter().any(|answer| answer.signs) {
                signing += facts.established.len();
            }
            self.others_sign = Some(2 * signing > facts.minting_nodes);
            let has_clients = |answer: &EscrowResponse| answer.has_es256_clients;
            let have_clients = heard().any(has_clients) || replicas.iter().any(has_clients);
            self.signer.set_peers_have_es256_clients(have_clients);
        }
        self.deposited_at = Some(SystemClock::boot());
        let keys: Vec<_> = heard()
            .flat_map(|answer| &answer.returned)
            .cloned()
            .collect();
        for record in wanted {
            let own = keys.iter().filter(|key| key.issuer == record.number);
            let Some(sealed) = self.read(record).await else {
                continue;
            };
            let opened = own.filter_map(|key| {
                let opened = self.unseal(record, &sealed, &key.key, Some(key.key));
                opened.ok()
            });
            if let Some((issuer, made)) = { opened }.next() {
                self.hold(issuer, made).await;
            }
        }
        let has_none =
            |answer: &Option<EscrowResponse>| answer.as_ref().is_some_and(|it| !it.too_early);
        let is_sure = answers.iter().all(has_none);
        let lost = numbers
            .into_iter()
            .filter(|number| is_sure && !self.holds(*number));
        EscrowOutcome {
            answered: heard().count(),
            lost: lost.collect(),
        }
    }

    /// Asks up to two read replicas whether they sign with a persistent key, and whether they have
    /// ES256 clients. Their answers serve as a sample of all replicas. Asks none if this node
    /// already signs with a persistent key, because the answers would not matter.
    async fn sample_replicas(&self, facts: &Facts) -> Vec<EscrowResponse> {
        if self.signer.lasting().is_some() {
            return Vec::new();
        }
        let consensus = &self.commands.consensus;
        let ask = |peer: &NodeNumber| {
            exchange_keys(consensus, *peer, EscrowRequest::default(), PEER_WAIT)
        };
        let answers = join_all(facts.established.iter().take(2).map(ask)).await;
        answers.into_iter().flatten().collect()
    }

    fn request(&self, to: NodeNumber, wanted: &[IssuerNumber], leaving: bool) -> EscrowRequest {
        let KeyBinding { lineage, node } = self.binding();
        let parties = Parties {
            lineage,
            from: node,
            to,
        };
        let kept = self.held.iter().map(|held| {
            let key = SealingKey {
                issuer: held.issuer.number,
                key: held.made.sealing_key,
            };
            let proof = held.issuer.key.sign(&parties.kept_message(&key, leaving));
            (key, proof.to_vec())
        });
        // A process cannot sign the request until it has its own in-memory signing key.
        let active = self.signer.active().filter(|_| !wanted.is_empty());
        let proof = active.map(|issuer| issuer.ed25519.sign(&parties.wanted_message(wanted)));
        EscrowRequest {
            kept: kept.collect(),
            leaving,
            wanted: wanted.to_vec(),
            proof: proof.map(|proof| proof.to_vec()).unwrap_or_default(),
        }
    }

    /// Activates the newest persistent key whose publication delay has passed, and retires older
    /// ones.
    async fn choose(&mut self, facts: &Facts) {
        let signing = plan::signing(&facts.known(&self.held));
        let issuer = signing.and_then(|known| {
            let mut held = self.held.iter();
            held.find(|held| held.issuer.number == known.number)
        });
        let present = self.signer.lasting().map(|issuer| issuer.number);
        if present != issuer.map(|held| held.issuer.number) {
            self.signer
                .set_persistent(issuer.map(|held| held.issuer.clone()));
        }
        let is_well_known = signing.is_some_and(|known| plan::is_well_known(&known));
        (self.escrow).set_status(is_well_known, self.signer.has_es256_clients());
        let may_others = self.others_sign.unwrap_or(!facts.peers.is_empty());
        self.signer.await_persistent(may_others);
        let Some(signing) = signing else {
            let oldest = self.held.iter().min_by_key(|held| held.issuer.number);
            (self.signer).set_upcoming(oldest.map(|held| held.issuer.clone()));
            return;
        };
        for record in facts
            .open
            .iter()
            .filter(|issuer| issuer.number < signing.number)
        {
            let reason = "replaced by a newer persistent signing key";
            if self.commands.retire(record.number, reason).await {
                self.held.retain(|held| held.issuer.number != record.number);
            }
        }
    }

    /// Registers the next persistent signing key if it is due. Returns how long to sleep.
    async fn replace(&mut self, facts: &Facts) -> Duration {
        let is_asked = facts.peers.is_empty() || self.others_sign.is_some();
        let is_due = plan::next_is_due(&facts.known(&self.held));
        if !is_asked || !is_due || self.signer.active().is_none() {
            let is_starting = self.signer.active().is_none();
            return if is_starting {
                ASK_EVERY
            } else {
                POLL_INTERVAL
            };
        }
        match self.open(facts).await {
            true => Duration::ZERO,
            false => POLL_INTERVAL,
        }
    }

    async fn open(&mut self, facts: &Facts) -> bool {
        let Some(epoch) = facts.epoch else {
            return false;
        };
        let age = SystemClock::boot().since(self.started);
        let circumstances = ClusterState {
            has_other: !self.held.is_empty(),
            others_sign: self.others_sign == Some(true),
            has_just_started: age.is_none_or(|age| age < JUST_STARTED),
            emergency: epoch.emergency,
        };
        let lead = circumstances.lead();
        // Every issuer has a key for EdDSA. This one never signs with it.
        let room = Box::new(Box::new(KeyBytes::default()));
        let ed25519 = SigningKey::draw(room, |seed| (self.draw_seed)(seed));
        let made = self.make(lead, None, |key| (self.draw_seed)(key));
        let ((key, made), ed25519) = match (made, ed25519) {
            (Ok(made), Ok(ed25519)) => (made, ed25519),
            (Err(error), _) | (_, Err(error)) => {
                warn!(%error, "could not create a persistent signing key");
                return false;
            }
        };
        // Save the key before registering it, so that a crash in between loses nothing.
        if !self.save(key.public().key_id(), &made).await {
            return false;
        }
        let opened = (self.commands).open(epoch.number, &ed25519, Some(&key), KeyKind::Persistent);
        let Ok(opened) = opened.await else {
            return false;
        };
        info!(issuer = %opened.number, lead_s = lead.as_secs(), "registered a persistent signing \
            key");
        let issuer = PersistentIssuer {
            number: opened.number,
            opened_at: opened.at,
            key,
        };
        self.hold(issuer, made).await;
        let held = self
            .held
            .iter()
            .map(|held| held.issuer.key.public().key_id());
        let (files, held) = (self.files.clone(), held.collect::<Vec<_>>());
        let _ = tokio::task::spawn_blocking(move || files.keep_only(&held)).await;
        true
    }
}
