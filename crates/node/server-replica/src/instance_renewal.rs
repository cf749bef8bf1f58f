//! Extends the expiry of instances that call this node. An instance only has to keep making calls;
//! one that stops calling expires.
//!
//! Also batches the commands that store what identity providers' tokens say about people.

use std::{collections::BTreeMap, time::Duration};

use chancery_authority::{Command, MAX_CONFIRMED_AT_ONCE, MAX_RENEWED_AT_ONCE};
use chancery_consensus::Consensus;
use chancery_credential::InstanceNumber;
use parking_lot::Mutex;
use tracing::warn;

/// How often instances are checked for renewal. An active instance is due after an eighth of its
/// lifetime, which is at least 37.5 s, so the interval must be shorter than that.
const CHECK_EVERY: Duration = Duration::from_secs(15);
const PROPOSAL_WAIT: Duration = Duration::from_secs(5);

/// How long confirmations are collected for one command.
const BATCH_WAIT: Duration = Duration::from_millis(200);

/// Renews instances until the node stops.
pub async fn run(consensus: Consensus) {
    let mut interval = tokio::time::interval(CHECK_EVERY);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        let log_ms = consensus.read_state(chancery_authority::State::log_time_ms);
        let due = consensus
            .directory()
            .active_instances(|instance| instance.is_renewal_due(log_ms));
        for part in due.chunks(MAX_RENEWED_AT_ONCE) {
            renew(&consensus, part).await;
        }
    }
}

/// Proposes the renewal. If that fails, an instance is renewed after its next call.
async fn renew(consensus: &Consensus, instances: &[InstanceNumber]) {
    let command = Command::RenewInstances(instances.to_vec());
    if let Err(why) = propose(consensus, command).await {
        warn!(
            instances = instances.len(),
            why, "could not extend the expiry of some instances; trying again when they next call"
        );
    }
}

async fn propose(consensus: &Consensus, command: Command) -> Result<(), String> {
    let reason = "the instances are active";
    consensus.propose_own(command, reason, PROPOSAL_WAIT).await
}

/// Collects facts about people, taken from validated identity provider tokens, until they are
/// proposed to the Raft log. Items that arrive together share one command, so a node writes only a
/// few log entries a second however many runs there are.
pub struct Batch<K, V> {
    waiting: Mutex<BTreeMap<K, V>>,
    proposing: tokio::sync::Mutex<()>,
    command: fn(Vec<(K, V)>) -> Command,
}

impl<K: Ord + Copy, V> Batch<K, V> {
    /// Creates an empty batch. `command` builds the Raft command that stores a list of items.
    pub fn new(command: fn(Vec<(K, V)>) -> Command) -> Self {
        Self {
            waiting: Mutex::default(),
            proposing: tokio::sync::Mutex::default(),
            command,
        }
    }

    /// Whether an item with this key is queued and has not been proposed yet.
    pub fn is_waiting(&self, key: &K) -> bool {
        self.waiting.lock().contains_key(key)
    }

    /// Queues an item, and waits until the command that contains it has been applied or has failed.
    /// Read the replicated state afterwards to learn whether the item was stored.
    pub async fn submit(&self, consensus: &Consensus, key: K, value: V) {
        self.waiting.lock().insert(key, value);
        let _turn = self.proposing.lock().await;
        while self.is_waiting(&key) {
            tokio::time::sleep(BATCH_WAIT).await;
            let batch = {
                let mut waiting = self.waiting.lock();
                let batch = std::iter::from_fn(|| waiting.pop_first());
                batch.take(MAX_CONFIRMED_AT_ONCE).collect()
            };
            if let Err(why) = propose(consensus, (self.command)(batch)).await {
                warn!(
                    why,
                    "could not store what some people's tokens prove; their next tokens will"
                );
                self.waiting.lock().remove(&key);
                return;
            }
        }
    }
}
