//! The cluster's shared ES256 key, and the standby keys that will succeed it (decision 0038). All
//! minting nodes sign with the same key, so a JWKS cache stays valid when nodes join, leave or
//! restart.
//!
//! - `schedule`: when a key is registered, released (starts to sign) and retired. Pure;
//! - `keyring`: the keys in this process's memory, and their encrypted files;
//! - `transfer`: how a key moves from one node's memory to another's.

mod keyring;
mod schedule;
mod transfer;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use chancery_authority::{Command, Event, SigningKeyRecord, State};
use chancery_consensus::{Events, Missed, Step};
use chancery_credential::{
    EpochNumber, KeyBytes, NodeNumber, P256SigningKey, SigningKey, SigningKeyNumber,
};
use chancery_machine::SystemClock;
use chancery_revocation::{BootTime, Change};
use futures::{StreamExt as _, stream::FuturesUnordered};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

pub use self::{keyring::Keyring, schedule::KeySchedule};
use self::{keyring::SealedCopies, schedule::Action};
use crate::signing_keys::{
    PROPOSAL_WAIT, PersistentSigningKey, Sealing, SeedSource, Signer, SigningKeyCommands,
    draw_p256, sealed::KeyBinding,
};

/// The first delay before a failed step is retried. It doubles up to `POLL_INTERVAL`.
const RETRY_MIN: Duration = Duration::from_millis(20);
/// How often the schedule is checked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long one round of requests for keys may take.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a voter waits for unreachable nodes to supply a missing shared key, before it may
/// retire the key as lost.
const LOST_AFTER: Duration = Duration::from_secs(30);
/// How long a follower waits for the leader to propose a due key command before it does so itself.
/// The delay makes duplicate proposals rare.
const FOLLOWER_DELAY: Duration = Duration::from_secs(2);

/// The inputs of the background task that fetches the shared keys for this node. On a voter, the
/// task also rotates the keys.
pub struct SharedKeyManager {
    pub commands: SigningKeyCommands,
    pub signer: Arc<Signer>,
    pub keyring: Arc<Keyring>,
    pub draw_seed: SeedSource,
    /// Where and how the keys are encrypted on disk. With `None`, they are kept only in memory.
    pub sealing: Option<Sealing>,
    pub schedule: KeySchedule,
}

/// A running [`SharedKeyManager`].
struct Task {
    manager: SharedKeyManager,
    events: Events,
    files: Option<SealedCopies>,
    /// A key whose registration was proposed, but is not in this node's state yet.
    proposed: Option<P256SigningKey>,
    /// When this process first asked its peers for each key that it lacks.
    wanted_since: BTreeMap<SigningKeyNumber, BootTime>,
    /// The key command that is waiting to be proposed, and when it became due.
    due: Option<(Action, BootTime)>,
}

/// The parts of the replicated state that one iteration of the task needs.
struct Snapshot {
    /// The active shared keys that this node may hold.
    keys: Vec<Arc<SigningKeyRecord>>,
    standby_holders: Vec<NodeNumber>,
    /// The other minting nodes that have ever run.
    peers: Vec<NodeNumber>,
    epoch: Option<EpochNumber>,
    /// The command that is due to register, release or retire a shared key. Always `None` unless
    /// this node manages the keys, which normally means that it is a voter.
    due: Option<Action>,
}

impl Snapshot {
    fn read(state: &State, node: NodeNumber, schedule: &KeySchedule) -> Self {
        let standby_holders = state.standby_holders();
        let manages = standby_holders.contains(&node);
        Self {
            keys: state.shared_keys_for(node),
            peers: (state.nodes())
                .filter(|peer| {
                    peer.number != node && peer.mints() && peer.newest_signing_key.is_some()
                })
                .map(|peer| peer.number)
                .collect(),
            standby_holders,
            epoch: state.epoch().map(|epoch| epoch.number),
            due: manages.then(|| schedule.due(state)).flatten(),
        }
    }

    /// Whether `node` is allowed to hold `key`, and so may be able to supply it.
    fn may_hold(&self, node: NodeNumber, key: &SigningKeyRecord) -> bool {
        !key.is_standby() || self.standby_holders.contains(&node)
    }
}

/// What the task does after a step: continue at once, retry with backoff, or wait for the next
/// poll.
enum Next {
    /// The step changed something, so another may follow at once.
    Continue,
    Retry,
    Idle,
}

impl SharedKeyManager {
    /// Runs until the node drains, and then wipes the keys.
    pub async fn run(mut self, drain: CancellationToken) {
        let mut task = Task {
            events: self.commands.consensus.events(),
            files: self.sealing.take().map(SealedCopies::new),
            manager: self,
            proposed: None,
            wanted_since: BTreeMap::new(),
            due: None,
        };
        tokio::select! {
            () = task.run() => {}
            () = drain.cancelled() => {}
        }
        task.manager.signer.set_shared(None);
        task.manager.keyring.retain(&[]);
    }
}

impl Task {
    async fn run(&mut self) {
        let consensus = self.manager.commands.consensus.clone();
        while consensus.view().freshness().is_none() {
            // The loop retries a failure.
            let _ = consensus.renew_lease_now(PROPOSAL_WAIT).await;
        }
        let mut retry = RETRY_MIN;
        loop {
            let pause = match self.step().await {
                Next::Continue => continue,
                Next::Retry => retry,
                Next::Idle => POLL_INTERVAL,
            };
            retry = tokio::select! {
                () = tokio::time::sleep(pause) => (retry * 2).min(POLL_INTERVAL),
                () = keys_or_nodes_change(&mut self.events) => RETRY_MIN,
            };
        }
    }

    async fn step(&mut self) -> Next {
        let consensus = self.manager.commands.consensus.clone();
        let node = consensus.node();
        let schedule = &self.manager.schedule;
        let snapshot = consensus.read_state(|state| Snapshot::read(state, node, schedule));
        let requested = self.follow_state(&snapshot).await;
        if requested.is_empty() && snapshot.due.is_none() {
            self.due = None;
            if !snapshot.keys.is_empty() {
                self.manager.signer.set_started();
            }
            return Next::Idle;
        }
        // A request for shared keys must be signed with this process's in-memory key, so wait until
        // that key is registered.
        if self.manager.signer.active().is_none() {
            return Next::Retry;
        }
        let action = match requested.is_empty() {
            true => snapshot.due,
            false => match self.fetch(&snapshot, &requested).await {
                Fetched::Key => return Next::Continue,
                Fetched::Nothing(missing) => self.lost(&snapshot, &requested, &missing),
                Fetched::Interrupted(missing) => match self.lost(&snapshot, &requested, &missing) {
                    None => return Next::Continue,
                    lost => lost,
                },
            },
        };
        let now = SystemClock::boot();
        let since = self.due.filter(|(due, _)| Some(*due) == action);
        self.due = action.map(|action| (action, since.map_or(now, |(_, since)| since)));
        let leads = consensus.status().leader == Some(node);
        match self.due {
            Some((action, since)) if leads || now.since(since) >= Some(FOLLOWER_DELAY) => {
                self.send(action, &snapshot).await
            }
            _ => Next::Retry,
        }
    }

    /// Updates the keyring, the key files and the signer to match the shared keys in `snapshot`.
    /// Returns the keys that this node lacks and must fetch from its peers.
    async fn follow_state(&mut self, snapshot: &Snapshot) -> Vec<Arc<SigningKeyRecord>> {
        let SharedKeyManager {
            keyring, signer, ..
        } = &self.manager;
        keyring.retain(&snapshot.keys);
        let mut requested = Vec::new();
        for record in snapshot.keys.iter().filter(|key| !keyring.has(key.number)) {
            let is_recorded = |key: &mut P256SigningKey| record.keys.p256 == Some(*key.public());
            let key = match (self.proposed.take_if(is_recorded), &self.files) {
                (None, Some(files)) => files.load(record, self.binding()),
                (key, _) => Ok(key),
            };
            match key {
                Ok(Some(key)) => keyring.insert(PersistentSigningKey::new(record, key)),
                Ok(None) => requested.push(record.clone()),
                Err(error) => warn!(%error, "could not load a stored signing key; retrying"),
            }
        }
        keyring.set_missing(requested.iter().map(|key| key.number).collect());
        let mut released = snapshot.keys.iter().rev().filter(|key| !key.is_standby());
        signer.set_shared(released.find_map(|key| keyring.get(key.number)));
        (self.wanted_since).retain(|number, _| requested.iter().any(|key| key.number == *number));
        if snapshot.due != Some(Action::Register) {
            self.proposed = None;
        }
        let binding = self.binding();
        let held = keyring.all();
        let is_sealed = match &mut self.files {
            Some(files) => {
                let is_voter = snapshot.standby_holders.contains(&binding.node);
                files.store(&held, &snapshot.keys, binding, is_voter).await
            }
            None => false,
        };
        metrics::gauge!("chancery_shared_keys_sealed").set(f64::from(is_sealed));
        metrics::gauge!("chancery_es256_in_use").set(f64::from(signer.has_es256_clients()));
        requested
    }

    fn binding(&self) -> KeyBinding {
        KeyBinding::of(&self.manager.commands.consensus)
    }

    /// Asks peers for the `requested` keys. A voter asks every node that may hold them, because
    /// after a restart of all voters only read replicas may still have them. Other nodes ask only
    /// the voters.
    async fn fetch(&mut self, snapshot: &Snapshot, requested: &[Arc<SigningKeyRecord>]) -> Fetched {
        let SharedKeyManager {
            commands: SigningKeyCommands { consensus, .. },
            signer,
            keyring,
            ..
        } = &self.manager;
        for key in requested {
            (self.wanted_since.entry(key.number)).or_insert_with(SystemClock::boot);
        }
        let holders = &snapshot.standby_holders;
        let asks_everyone = holders.contains(&consensus.node());
        let ask = async |peer: NodeNumber| {
            let mut requested = requested.to_vec();
            requested.retain(|key| snapshot.may_hold(peer, key));
            let mut retry = RETRY_MIN;
            loop {
                match transfer::request(consensus, signer, peer, &requested).await {
                    Some(answer) => return (peer, answer),
                    None => tokio::time::sleep(retry).await,
                }
                retry = (retry * 2).min(POLL_INTERVAL);
            }
        };
        let mut answers: FuturesUnordered<_> = (snapshot.peers.iter().copied())
            .filter(|peer| asks_everyone || holders.contains(peer))
            .filter(|peer| requested.iter().any(|key| snapshot.may_hold(*peer, key)))
            .map(ask)
            .collect();
        let mut timeout = std::pin::pin!(tokio::time::sleep(FETCH_TIMEOUT));
        let mut missing = BTreeSet::new();
        loop {
            let (peer, answer) = tokio::select! {
                answer = answers.next() => match answer {
                    Some(answer) => answer,
                    None => return Fetched::Nothing(missing),
                },
                () = &mut timeout => return Fetched::Nothing(missing),
                () = keys_or_nodes_change(&mut self.events) => return Fetched::Interrupted(missing),
            };
            if !answer.keys.is_empty() {
                answer.keys.into_iter().for_each(|key| keyring.insert(key));
                return Fetched::Key;
            }
            missing.extend(answer.missing.into_iter().map(|key| (key, peer)));
        }
    }

    /// Returns the command to retire a `requested` key that no node can supply. `None` if no key is
    /// known to be lost, or if this node does not manage the keys.
    ///
    /// Lost standbys are retired before a lost signing key, so that the signing key is not replaced
    /// by a standby that is also lost.
    fn lost(
        &self,
        snapshot: &Snapshot,
        requested: &[Arc<SigningKeyRecord>],
        missing: &Missing,
    ) -> Option<Action> {
        let node = self.binding().node;
        let holders = &snapshot.standby_holders;
        let is_lost = |key: &&Arc<SigningKeyRecord>| {
            let lacks = |peer: &NodeNumber| *peer == node || missing.contains(&(key.number, *peer));
            let mut sources = (snapshot.peers.iter()).filter(|peer| snapshot.may_hold(**peer, key));
            let since = self.wanted_since.get(&key.number);
            let waited = since.and_then(|since| SystemClock::boot().since(*since));
            // The key is lost if every peer that may hold it reports it missing. It also counts as
            // lost after `LOST_AFTER`, if at least half of the voters lack it. Requiring half keeps
            // one voter with a bad connection from retiring a key that the others still use.
            let half_lack_it = 2 * holders.iter().copied().filter(lacks).count() >= holders.len();
            sources.all(lacks) || half_lack_it && waited >= Some(LOST_AFTER)
        };
        let key = requested.iter().rev().find(is_lost)?;
        (holders.contains(&node)).then_some(Action::RetireLost(key.number))
    }

    async fn send(&mut self, action: Action, snapshot: &Snapshot) -> Next {
        let (command, reason) = match action {
            Action::Register => return self.register(snapshot).await,
            Action::Release(key) => (Command::ReleaseSigningKey(key), "scheduled key rotation"),
            Action::Retire(key) => (Command::RetireSigningKey(key), "a newer shared key signs"),
            Action::RetireLost(key) => {
                warn!(issuer = %key, "no node has this shared signing key any more, so it will be \
                    replaced: a voter's sealing key has changed, or `sealing_key` is empty");
                (Command::RetireSigningKey(key), "no node has the key")
            }
        };
        let consensus = &self.manager.commands.consensus;
        let sent = consensus.propose_own(command, reason, PROPOSAL_WAIT).await;
        if let Err(why) = sent {
            warn!(why, ?action, "could not rotate the shared signing keys");
            return Next::Retry;
        }
        self.catch_up().await
    }

    /// Proposes the registration of a new standby key. If the previous proposal got no response, it
    /// may still be applied, so the same key is proposed again.
    async fn register(&mut self, snapshot: &Snapshot) -> Next {
        let draw_seed = &*self.manager.draw_seed;
        let Some(epoch) = snapshot.epoch else {
            return Next::Retry;
        };
        let mut draw_keys = || {
            // Every registration must include an Ed25519 key, so generate a throwaway one. It signs
            // no tokens.
            let memory = Box::new(Box::new(KeyBytes::default()));
            let ed25519 = SigningKey::draw(memory, |seed| draw_seed(seed))?;
            let proposed = self.proposed.take();
            io::Result::Ok((ed25519, proposed.map_or_else(|| draw_p256(draw_seed), Ok)?))
        };
        let Ok((ed25519, key)) = draw_keys() else {
            warn!("could not get memory or entropy for a shared signing key");
            return Next::Retry;
        };
        let key = self.proposed.insert(key);
        let opening = (self.manager.commands).open(epoch, &ed25519, Some(key));
        let Ok(opened) = opening.await else {
            return Next::Retry;
        };
        info!(issuer = %opened.number, "registered a shared signing key");
        self.catch_up().await
    }

    /// Waits until this node has applied its own command, so that it does not send it again.
    async fn catch_up(&self) -> Next {
        let consensus = &self.manager.commands.consensus;
        match consensus.renew_lease_now(PROPOSAL_WAIT).await {
            Ok(()) => Next::Continue,
            Err(_) => Next::Retry,
        }
    }
}

/// The result of one round of requests for keys.
enum Fetched {
    /// At least one key arrived.
    Key,
    /// All peers have answered or timed out.
    Nothing(Missing),
    /// The state changed before all peers had answered.
    Interrupted(Missing),
}

/// Each wanted key, paired with each peer that reported that it lacks the key.
type Missing = BTreeSet<(SigningKeyNumber, NodeNumber)>;

/// Waits for an applied entry that may change which keys this node should hold.
async fn keys_or_nodes_change(events: &mut Events) {
    let is_relevant = |event: &Event| {
        matches!(
            event,
            Event::NodeChanged(_)
                | Event::View(Change::SigningKeyRetired { .. } | Change::SigningKeyRevoked(_))
        )
    };
    loop {
        match events.next().await {
            Ok(Step::Applied { events, .. }) if !events.iter().any(is_relevant) => {}
            Err(Missed::Closed) => std::future::pending().await,
            _ => return,
        }
    }
}
