//! Throttles and records calls to services that ask this node to check their tokens. For those
//! calls, the node is the enforcement point.
//!
//! Each thread queues its records, which are stored about once a second. While calls keep arriving, each
//! batch is marked as open, which means that another batch will follow. If this process is killed,
//! that batch never arrives, and the call log shows a gap.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use chancery_authority::Settings;
use chancery_calls::Batch;
use chancery_credential::{Audience, Claims};
use chancery_enforcement::{Buffer, Entry, Rejected, Throttles};
use chancery_machine::SystemClock;
use chancery_revocation::{BootTime, Clock as _};
use chancery_server_listener::per_thread::PerThread;
use chancery_wire::v1;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};

use super::{Calls, gaps::Cause, policy};

const INTERVAL: Duration = Duration::from_secs(1);
/// How often queued call records are stored while the node is being removed. The interval is short,
/// because no peer accepts the node's records after the removal.
const INTERVAL_WHILE_LEAVING: Duration = Duration::from_millis(100);
/// How often an empty batch follows an open one. Readers expect the next batch within five seconds.
const HEARTBEAT: Duration = Duration::from_secs(4);
/// After this long without calls, the node stores a final batch.
const CLOSE_AFTER: Duration = Duration::from_secs(60);
/// How long the first calls after an idle period wait for an open batch to be written.
const OPEN_BATCH_TIMEOUT: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct EnforcementPoint {
    throttles: Throttles,
    /// The throttle settings in the cluster's state from which `throttles` was last built. They are
    /// kept to detect a change.
    source: Mutex<Arc<policy::Throttles>>,
    /// The revision at which `source` was last found current. Until the next, calls take no lock.
    current_at: AtomicU64,
    /// When the first throttle expires, in milliseconds since the Unix epoch.
    first_end_ms: AtomicU64,
    queues: PerThread<Mutex<Queue>>,
    /// Wakes the background task, so that it writes the queued records to the call log at once.
    wake: Notify,
    /// Notified when the queues have been marked as open.
    opened: watch::Sender<()>,
    /// Held while batches are stored, which keeps them in order.
    reporter: tokio::sync::Mutex<Reporter>,
}

#[derive(Default)]
struct Queue {
    buffer: Buffer,
    /// Whether the call log is known to expect another batch, which will have this buffer's calls.
    is_open: bool,
}

#[derive(Default)]
struct Reporter {
    sequence: u64,
    /// Whether the newest batch in the call log is open.
    is_open: bool,
    last_call: Option<BootTime>,
    last_batch: Option<BootTime>,
}

impl Calls {
    /// Counts `count` calls against the throttle of each agent in `token`.
    ///
    /// # Errors
    /// [`Rejected::Throttled`], if an agent is over its limit.
    pub(crate) fn throttle(&self, token: &Claims, count: u32) -> Result<(), Rejected> {
        let taken = (self.current_throttles()).take_for(token, count, || SystemClock.now());
        taken.map_err(|retry_after| Rejected::Throttled { retry_after })
    }

    /// Whether a throttle applies to calls with `token`.
    pub(crate) fn is_throttled(&self, token: &Claims) -> bool {
        self.current_throttles().covers(token)
    }

    fn current_throttles(&self) -> &Throttles {
        let (point, directory) = (&self.enforcement_point, self.replica.consensus.directory());
        if point.throttles.is_empty() && !directory.has_throttles() {
            return &point.throttles;
        }
        // The directory is published before its revision.
        let revision = self.replica.consensus.view().revision().0;
        let has_expired = || point.first_end_ms.load(Ordering::Acquire) <= SystemClock::wall_ms();
        if point.current_at.load(Ordering::Acquire) == revision && !has_expired() {
            return &point.throttles;
        }
        // Read under the lock, so that older throttles never replace newer ones.
        let mut source = point.source.lock();
        let current = directory.throttles();
        if has_expired() || !Arc::ptr_eq(&source, &current) {
            let active = policy::active_throttles(&current, SystemClock::wall_ms());
            point.throttles.replace(&active);
            let ends = active.iter().map(|throttle| throttle.until_ms);
            (point.first_end_ms).store(ends.min().unwrap_or(u64::MAX), Ordering::Release);
            *source = current;
        }
        point.current_at.store(revision, Ordering::Release);
        &point.throttles
    }

    /// Whether each call to `audience` needs a record of its own.
    pub(crate) fn is_sensitive(&self, audience: &Audience) -> bool {
        let is_listed = |it: &Settings| it.sensitive.iter().any(|it| it.matches(audience));
        self.replica.consensus.directory().with_settings(is_listed) == Some(true)
    }

    /// Queues the record of a call. `token` must have a verified signature.
    pub(crate) async fn record(
        &self,
        audience: &Audience,
        token: Option<&Claims>,
        entry: Entry<'_>,
    ) {
        let point = &self.enforcement_point;
        let is_sensitive = self.is_sensitive(audience);
        let (is_due, opened) = {
            let mut queue = point.queues.own().lock();
            let is_due = queue.buffer.add(audience, token, entry, is_sensitive);
            (is_due, (!queue.is_open).then(|| point.opened.subscribe()))
        };
        if is_due || opened.is_some() {
            point.wake.notify_one();
        }
        if let Some(mut opened) = opened {
            let _ = timeout(OPEN_BATCH_TIMEOUT, opened.changed()).await;
        }
    }

    /// Makes the call log show a gap for calls that a service could not report.
    pub(crate) fn record_dropped(&self, count: u64) {
        let queue = self.enforcement_point.queues.own();
        queue.lock().buffer.add_dropped(count);
    }

    /// Stores the queued records. Never returns.
    pub(super) async fn store_queue_regularly(&self) {
        loop {
            let is_leaving = self.local.is_leaving.load(Ordering::SeqCst);
            let interval = if is_leaving {
                INTERVAL_WHILE_LEAVING
            } else {
                INTERVAL
            };
            let _ = timeout(interval, self.enforcement_point.wake.notified()).await;
            self.store_queue(is_leaving).await;
        }
    }

    /// Stores the queued records. If `is_closing`, the last batch is final.
    pub(super) async fn store_queue(&self, is_closing: bool) {
        let point = &self.enforcement_point;
        let mut reporter = point.reporter.lock().await;
        let has_calls = || point.queues.all().any(|it| !it.lock().buffer.is_empty());
        if !reporter.is_open {
            if !has_calls() {
                return;
            }
            // Write an empty open batch only locally, because calls are waiting for it. If this
            // node goes down, a search of the call log reports that anyway.
            let (_, batch) =
                self.next_batch(&mut reporter, v1::RecordCallsRequest::default(), true);
            let _ = timeout(OPEN_BATCH_TIMEOUT, self.local.append(batch)).await;
        }
        point.queues.all().for_each(|it| it.lock().is_open = true);
        point.opened.send_replace(());
        let is_older =
            |time: Option<BootTime>, age| time.is_none_or(|it| it.plus(age) <= SystemClock::boot());
        if has_calls() {
            reporter.last_call = Some(SystemClock::boot());
        }
        let is_open = !is_closing && !is_older(reporter.last_call, CLOSE_AFTER);
        reporter.is_open = is_open;
        let take = |queue: &Mutex<Queue>| {
            let mut queue = queue.lock();
            queue.is_open = is_open;
            queue.buffer.take()
        };
        let taken = Vec::from_iter(point.queues.all().map(take));
        let dropped = (taken.iter().map(|it| it.dropped)).fold(0, u64::saturating_add);
        let mut batches = Vec::from_iter(taken.iter().flat_map(|it| it.batches()));
        if batches.is_empty()
            && (!is_open || dropped > 0 || is_older(reporter.last_batch, HEARTBEAT))
        {
            batches.push(chancery_enforcement::Batch::default());
        }
        let count = batches.len();
        for (number, batch) in (1..).zip(batches) {
            // This process encoded the batch, so it decodes.
            let mut report = v1::RecordCallsRequest::decode(&*batch.encoded).unwrap_or_default();
            report.dropped = if number == 1 { dropped } else { 0 };
            let calls = batch.calls.saturating_add(report.dropped);
            let (report, batch) = self.next_batch(&mut reporter, report, is_open || number < count);
            let tokens = report.tokens.iter().filter_map(|it| it.token.as_ref());
            let audiences = BTreeSet::from_iter(tokens.map(|it| it.audience.clone()));
            self.count_first_acceptance(report);
            let is_stored = matches!(self.store(batch).await, Ok(1..));
            if !is_stored {
                self.local.add_gap(&self.own_name(), Cause::Disk, calls);
            }
            if !is_stored || dropped > 0 {
                self.local
                    .activity
                    .note_lost_calls(audiences.iter().map(String::as_str));
            }
        }
    }

    /// Gives a batch of call records the next sequence number, and encodes it for the call log.
    fn next_batch(
        &self,
        reporter: &mut Reporter,
        mut report: v1::RecordCallsRequest,
        is_open: bool,
    ) -> (v1::RecordCallsRequest, axum::body::Bytes) {
        reporter.sequence += 1;
        reporter.last_batch = Some(SystemClock::boot());
        // Each process ID has its own sequence numbers, and this node needs three independent
        // sequences. So it derives three IDs: `process ^ 1` for these batches, `process` for gap
        // records, and `!process` for suspended agents' attempts.
        (report.process, report.sequence) = (self.local.process ^ 1, reporter.sequence);
        report.time_ms = SystemClock::wall_ms();
        report.is_open = is_open;
        let (_, batch) = Batch::encode_report(self.own_name(), &report);
        (report, batch)
    }

    /// This node's name as a reporter.
    pub(super) fn own_name(&self) -> String {
        format!("node:{}", self.replica.consensus.node().0)
    }
}
