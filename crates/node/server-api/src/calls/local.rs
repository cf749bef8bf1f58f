//! This node's call log, as the API and the other nodes use it.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use axum::body::Bytes;
use chancery_calls::{
    AppendError, Batch, CallLimits, CallLog, Found, Ledger, MAX_GAPS, Query, UsageCache,
};
use chancery_consensus::{PeerContext, PeerHandler};
use chancery_credential::NodeNumber;
use chancery_machine::SystemClock;
use chancery_server_activity::AgentsActivity;
use chancery_wire::{peer, v1};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::{runtime::Handle, sync::Semaphore};
use tonic::Status;

use super::{
    attempts::Attempts,
    gaps::{Cause, PendingGaps},
    intake::{Disposition, Intake},
};
use crate::LogStore;

/// The number of searches that may occupy blocking threads at a time.
const SEARCHES: usize = 2;

/// This node's call log, with what the node remembers about recent reports. It exists before the log
/// is opened, because peer handlers are registered before the node has locked its directory.
pub struct LocalCalls {
    /// This process's random ID.
    pub(super) process: u64,
    pub(super) opened: OnceLock<Arc<Opened>>,
    /// The spending totals. Set only on a core node.
    pub(super) ledger: Mutex<Option<Arc<Ledger>>>,
    searches: Arc<Semaphore>,
    /// Set while the node is being removed: later batches would miss the handover.
    pub(crate) is_leaving: AtomicBool,
    pub(super) activity: Arc<AgentsActivity>,
    pub(super) intake: Mutex<Intake>,
    pub(super) attempts: Mutex<Attempts>,
    pub(super) gaps: Mutex<PendingGaps>,
}

pub(super) struct Opened {
    pub log: CallLog,
    pub directory: PathBuf,
    pub copies: Arc<LogStore>,
    pub usage: UsageCache,
    node: NodeNumber,
    name: String,
    reporter_bytes_per_second: u64,
    runtime: Handle,
}

impl LocalCalls {
    /// Creates the state with the log still unopened. `process` is this process's random ID.
    #[must_use]
    pub fn new(process: u64, activity: Arc<AgentsActivity>) -> Self {
        Self {
            process,
            opened: OnceLock::new(),
            ledger: Mutex::default(),
            searches: Arc::new(Semaphore::new(SEARCHES)),
            is_leaving: AtomicBool::new(false),
            activity,
            intake: Mutex::default(),
            attempts: Mutex::new(Attempts::new(process)),
            gaps: Mutex::new(PendingGaps::new(process)),
        }
    }

    /// Opens the log of the node with this number and name. Searches, and the decoding of other
    /// nodes' batches, run on `runtime`.
    ///
    /// # Errors
    /// The log's thread cannot be started.
    pub fn open(
        &self,
        directory: &Path,
        limits: &CallLimits,
        (node, name): (NodeNumber, String),
        copies: Arc<LogStore>,
        runtime: Handle,
    ) -> io::Result<()> {
        let log = CallLog::open(directory, limits, node.0)?;
        self.opened.get_or_init(|| {
            Arc::new(Opened {
                log,
                directory: directory.to_owned(),
                copies,
                usage: UsageCache::default(),
                node,
                name,
                reporter_bytes_per_second: limits.reporter_bytes_per_second,
                runtime,
            })
        });
        Ok(())
    }

    pub(super) fn admit(&self, id: u128, reporter: &str, bytes: usize) -> Disposition {
        let Some(opened) = self.opened.get() else {
            return Disposition::Later;
        };
        let (rate, now) = (opened.reporter_bytes_per_second, SystemClock::boot());
        self.intake.lock().admit(id, reporter, bytes, rate, now)
    }

    pub(super) fn add_gap(&self, reporter: &str, cause: Cause, calls: u64) {
        if calls == 0 {
            return;
        }
        metrics::counter!("chancery_calls_lost_total", "cause" => cause.label()).increment(calls);
        let now_ms = SystemClock::wall_ms();
        self.gaps.lock().add(reporter, cause, calls, now_ms);
    }

    pub(super) async fn append(&self, batch: Bytes) -> Result<(), AppendError> {
        let opened = self.opened.get().ok_or(AppendError::Busy)?;
        let check = || match self.is_leaving.load(Ordering::SeqCst) {
            true => Err(AppendError::Busy),
            false => Ok(()),
        };
        check()?;
        opened.log.append(batch, SystemClock::wall_ms()).await?;
        check()
    }

    /// Records in the background which audiences were used in a batch that a peer replicated.
    fn note_use(&self, batch: Batch) {
        let (Some(opened), activity) = (self.opened.get(), self.activity.clone()) else {
            return;
        };
        opened.runtime.spawn(async move {
            let tokens = batch.tokens.into_iter();
            let tokens = tokens.filter_map(|bytes| v1::TokenCalls::decode(bytes).ok());
            activity.add_copied_calls(&tokens.collect::<Vec<_>>());
        });
    }

    pub(super) async fn maintain(&self, now_ms: u64) {
        self.intake.lock().forget_idle(SystemClock::boot());
        if let Some(opened) = self.opened.get() {
            opened.log.maintain(now_ms).await;
        }
    }

    pub(super) async fn close(&self) {
        if let Some(opened) = self.opened.get() {
            opened.log.close().await;
        }
    }

    /// Searches the call logs stored on this node, and adds pending gaps. The page lists this node
    /// as unanswered if corruption may hide calls.
    pub(super) async fn find(&self, query: Query) -> io::Result<v1::SearchCallsResponse> {
        // Read the pending gaps before the log, so that a gap that is stored meanwhile is not
        // missed.
        let mut pending = self.gaps.lock().listed();
        pending.retain(|gap| query.lists_gap_at(gap.time_ms));
        let ledger = self.ledger.lock().clone();
        self.on_disk(move |logs| {
            let mut page = logs.find(&query)?;
            page.gaps.extend(pending);
            page.gaps.extend(
                ledger
                    .iter()
                    .flat_map(|it| it.silent_reporters(&query))
                    .take(MAX_GAPS),
            );
            Ok(page)
        })
        .await
    }

    /// Runs work that blocks on the disk, at a low priority.
    pub(super) async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Opened) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let opened = self.opened.get().ok_or(io::ErrorKind::NotConnected)?;
        let permit = self.searches.clone().acquire_owned().await;
        let logs = opened.clone();
        let working = opened.runtime.spawn_blocking(move || {
            let _permit = permit;
            // The priority need not be restored, because this runtime's blocking threads run no
            // other work.
            chancery_machine::lower_thread_priority();
            work(&logs)
        });
        working.await?
    }
}

impl Opened {
    /// Searches this node's log, and its copies of other nodes' logs.
    fn find(&self, query: &Query) -> io::Result<v1::SearchCallsResponse> {
        let request = query.request();
        let is_first_page = request.page_token.is_empty();
        let page_of = |found: Found, writer: NodeNumber| {
            let mut page = found.page;
            if let Some(time_ms) = found.deleted_before_ms.filter(|_| is_first_page) {
                page.gaps.push(v1::CallGap {
                    id: format!("deleted-{}", writer.0),
                    time_ms,
                    cause: format!("node {} has deleted its older calls", self.name),
                    ..v1::CallGap::default()
                });
            }
            (page.unanswered_nodes).extend(found.is_damaged.then(|| self.name.clone()));
            page
        };
        let mut page = page_of(self.log.find(query)?, self.node);
        for (node, copy) in self.copies.call_logs() {
            page = chancery_calls::merge(query, vec![page, page_of(copy.find(query)?, node)]);
        }
        let from_ms = request.since_ms.max(request.received_since_ms);
        if is_first_page {
            page.gaps.extend(self.lost_nodes(from_ms));
        }
        Ok(page)
    }

    /// A gap for each node that was removed without a handover since `from_ms`.
    pub(super) fn lost_nodes(&self, from_ms: u64) -> Vec<v1::CallGap> {
        let lost = self
            .copies
            .receipts()
            .into_iter()
            .filter(|(_, it)| !it.complete && !it.is_pooled && it.time_ms >= from_ms);
        lost.map(|(node, receipt)| v1::CallGap {
            id: format!("removed-{}", node.0),
            time_ms: receipt.time_ms,
            cause: format!("node {node} was removed without handing over all of its logs"),
            ..v1::CallGap::default()
        })
        .collect()
    }
}

/// Stores a batch of calls that a peer replicates to this node. An empty batch is a health probe.
#[tonic::async_trait]
impl PeerHandler<peer::StoreCallsRequest> for LocalCalls {
    async fn handle(
        &self,
        _: PeerContext<'_>,
        request: peer::StoreCallsRequest,
    ) -> Result<peer::StoreCallsResponse, Status> {
        if request.batch.is_empty() {
            return Ok(peer::StoreCallsResponse {});
        }
        let batch = Batch::decode(request.batch.clone());
        let batch = batch.map_err(|error| Status::invalid_argument(error.to_string()))?;
        match self.append(request.batch).await {
            Ok(()) => {
                self.intake.lock().note_copy(batch.id());
                self.note_use(batch);
                Ok(peer::StoreCallsResponse {})
            }
            Err(error) => Err(Status::unavailable(error.to_string())),
        }
    }
}

#[tonic::async_trait]
impl PeerHandler<peer::FindCallsRequest> for LocalCalls {
    async fn handle(
        &self,
        _: PeerContext<'_>,
        request: peer::FindCallsRequest,
    ) -> Result<peer::FindCallsResponse, Status> {
        let filter = v1::CallFilter::decode(request.filter)
            .map_err(|_| Status::invalid_argument("the filter is invalid"))?;
        let request = v1::ListCallsRequest::decode(request.request).ok();
        let query = request.and_then(|it| Query::new(it, SystemClock::wall_ms()).ok());
        let query = query.ok_or_else(|| Status::invalid_argument("the query is invalid"))?;
        let page = self.find(query.with_filter(filter)).await;
        let page = page.map_err(|error| Status::unavailable(error.to_string()))?;
        let response = page.encode_to_vec().into();
        Ok(peer::FindCallsResponse { response })
    }
}
