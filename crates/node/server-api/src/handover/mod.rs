//! Keeps copies of other nodes' issuance logs and call logs (decision 0062).
//!
//! Every voter mirrors every member's issuance log. A node that is being removed finishes its logs,
//! and issues a [`Receipt`]. Every voter copies the rest of the files, and then the receipt. The
//! removal continues when the voters have their receipts. For a lost node, the voters take the
//! longest of their mirrors, and write a receipt that records a gap.
//!
//! - `store`: the files on this node;
//! - `serve`: answers other members;
//! - `mirror`: follows the members' issuance logs;
//! - `pull`: copies what this node lacks of removed nodes' logs;
//! - `removal`: what a removal waits for;
//! - `export`: serves the same files to `chancery export`;
//! - `exporters`: their progress, for `chancery doctor`;
//! - `retention`: deletes old copies.

mod export;
mod exporters;
mod mirror;
mod pull;
mod removal;
mod retention;
mod serve;
mod store;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, OnceLock, atomic::Ordering},
    time::Duration,
};

use chancery_authority::{NodeRecord, State};
use chancery_consensus::HistoryQuery;
use chancery_credential::{NodeNumber, Revision};
use chancery_machine::SystemClock;
use chancery_records::{Receipt, Recorder};
use chancery_server_minting::log_heads::{LogHeads, Urgency};
use chancery_server_replica::Replica;
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    time::{Instant, sleep},
};
use tracing::{debug, warn};

use self::mirror::Mirror;
pub(crate) use self::{export::Exports, exporters::Exporters};
pub use self::{serve::HandoverRequests, store::LogStore};
use crate::LocalCalls;

/// How often a node checks whether the membership has changed.
const POLL: Duration = Duration::from_millis(250);
/// How long a step may keep failing before the failure is reported.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(30);

/// Hands over this node's logs when it is removed, and keeps copies of other nodes' logs. It
/// needs [`run`](Self::run) to be running.
pub struct Handover {
    replica: Replica,
    store: Arc<LogStore>,
    /// Runs the work that blocks on the disk.
    runtime: Handle,
    /// This node's issuance log, once it is open.
    recorder: OnceLock<Arc<Recorder>>,
    mirrors: Mutex<BTreeMap<NodeNumber, Mirror>>,
    /// This node's handover receipt, set once it is being removed and has finished its logs.
    own_receipt: Mutex<Option<Receipt>>,
    /// Since when, and why, this node cannot copy the logs of a node that is being removed.
    failure: Mutex<Option<(Instant, io::Error)>>,
}

impl Handover {
    /// Creates the handover state. Its file I/O runs on the blocking threads of `runtime`.
    #[must_use]
    pub fn new(replica: Replica, store: Arc<LogStore>, runtime: Handle) -> Self {
        Self {
            replica,
            store,
            runtime,
            recorder: OnceLock::new(),
            mirrors: Mutex::default(),
            own_receipt: Mutex::default(),
            failure: Mutex::default(),
        }
    }

    /// Finishes this node's logs if it is being removed, and copies those of other nodes.
    /// Never returns.
    pub async fn run(
        self: Arc<Self>,
        recorder: Arc<Recorder>,
        heads: Arc<LogHeads>,
        calls: Arc<LocalCalls>,
    ) {
        self.recorder.get_or_init(|| recorder.clone());
        let store = self.store.clone();
        // Only a panic fails the task, and the next use of the receipts repeats it.
        let _ = self
            .runtime
            .spawn_blocking(move || store.load_receipts())
            .await;
        tokio::join!(
            self.finish_own_logs(&recorder, &heads, &calls),
            self.keep_mirrors(),
            self.keep_copies()
        );
    }

    /// Whether this node has handed over its issuance log without its last records.
    #[must_use]
    pub fn has_lost_records(&self) -> bool {
        (self.own_receipt.lock().as_ref()).is_some_and(|receipt| !receipt.complete)
    }

    /// Issues this node's receipt once it is being removed and can log nothing more.
    async fn finish_own_logs(&self, recorder: &Recorder, heads: &LogHeads, calls: &LocalCalls) {
        let consensus = &self.replica.consensus;
        let mut began = None;
        loop {
            sleep(POLL).await;
            let record = consensus.read_state(|state| state.node(consensus.node()).cloned());
            let record = record.filter(|record| record.retiring && !record.quarantined);
            calls.is_leaving.store(record.is_some(), Ordering::SeqCst);
            let Some(record) = record else {
                (began, *self.own_receipt.lock()) = (None, None);
                continue;
            };
            // A mint that is in progress can succeed until the last read lease has expired.
            if self.own_receipt.lock().is_some() || self.replica.read(|| ()).is_ok() {
                continue;
            }
            let began = *began.get_or_insert_with(Instant::now);
            let synced = recorder.synced().await.map_err(|error| error.to_string());
            // Only the mints under a committed head can be proved.
            let finished = synced.and(heads.note(Urgency::Awaited).await);
            match &finished {
                Ok(()) => {}
                Err(_) if began.elapsed() < FAILURE_TIMEOUT => continue,
                Err(why) => warn!(why, "the issuance log is handed over without its end"),
            }
            *self.own_receipt.lock() = Some(receipt_for(&record, finished.is_ok()));
        }
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&LogStore) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let store = self.store.clone();
        self.runtime.spawn_blocking(move || work(&store)).await?
    }

    /// Records that the end of a removed node's logs is missing. Does nothing if this node has a
    /// receipt for a copy of those logs, or if the cluster never had them.
    pub(crate) async fn record_gap(&self, record: &NodeRecord) {
        let is_expected = self
            .replica
            .consensus
            .read_state(|state| has_logs(state, record));
        if !is_expected || self.receipt_of(record).is_some() {
            return;
        }
        let mut receipt = receipt_for(record, false);
        // The node may have been removed long ago.
        receipt.time_ms = self.removed_ms(record).await.unwrap_or(receipt.time_ms);
        self.close_mirror(record.number, receipt).await;
    }

    /// Extends the mirror of a lost node to the longest that a voter has, and adds its receipt.
    async fn close_mirror(&self, node: NodeNumber, receipt: Receipt) {
        let _paused = self.pause_mirror(node).await;
        let repair = move |store: &LogStore| store.log(node).repair();
        let closing = async {
            self.on_disk(repair).await?;
            for voter in self.other_voters() {
                let copying = async {
                    self.status_of(voter, node).await?;
                    let files = self.files_of(voter, node).await?;
                    self.copy_files(voter, node, files).await
                };
                // The voter offers its copy again when it has a receipt.
                if let Err(error) = copying.await {
                    debug!(%node, %voter, %error, "a voter did not send its mirror");
                }
            }
            self.on_disk(repair).await?;
            (self.on_disk(move |store| store.add_receipt(node, receipt))).await
        };
        match closing.await {
            Ok(()) => warn!(%node, "a node was lost, so its last records may be missing"),
            Err(error) => warn!(%node, %error, "cannot record that a node's logs are incomplete"),
        }
    }

    /// The time of a node's removal. If the audit log no longer has it, that of the next entry.
    async fn removed_ms(&self, record: &NodeRecord) -> Option<u64> {
        let (consensus, removed_at) = (&self.replica.consensus, record.removed_at?);
        let (mut low, mut high) = (removed_at.0, consensus.read_state(State::revision).0 + 1);
        let mut time_ms = None;
        // The audit log is read only backwards, so this is a binary search.
        while low < high {
            let middle = low.midpoint(high);
            let query = HistoryQuery {
                before: Some(Revision(middle + 1)),
                most: 1,
                ..HistoryQuery::default()
            };
            let entry = consensus.history(query).await.ok()?.entries.pop();
            match entry.filter(|entry| entry.revision >= removed_at) {
                Some(entry) => (high, time_ms) = (middle, Some(entry.time_ms())),
                None => low = middle + 1,
            }
        }
        time_ms
    }

    fn receipt_of(&self, record: &NodeRecord) -> Option<Receipt> {
        let receipt = self.store.receipt(record.number);
        receipt.filter(|receipt| receipt.peer_key == key_of(record))
    }
}

fn receipt_for(record: &NodeRecord, complete: bool) -> Receipt {
    Receipt {
        complete,
        time_ms: SystemClock::wall_ms(),
        peer_key: key_of(record),
        is_pooled: record.is_pooled(),
    }
}

/// Whether this cluster is expected to have a removed node's logs. False if the node never served.
/// Also false if it was removed before a restore: its logs were lost with the old voters, and that
/// loss is already recorded as gaps in those voters' logs.
fn has_logs(state: &State, record: &NodeRecord) -> bool {
    let has_served = record.newest_signing_key.is_some() || record.check_only;
    has_served && !state.was_removed_before_restore(record)
}

fn key_of(record: &NodeRecord) -> String {
    record.peer_key.thumbprint().to_string()
}
