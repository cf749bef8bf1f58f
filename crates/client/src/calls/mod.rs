//! What every enforcement point does besides verifying tokens: it throttles agents, and reports the
//! calls that it accepted and refused.
//!
//! ```text
//! Verifier::admit ─► throttles ◄── policy: streamed from the node that the verifier follows
//!        └─► buffer ─► reporter: sends batches, one at a time
//! Verifier::record_in_advance ─► advance ─► reporter: sends at once, beside those batches
//! ```

mod advance;
mod gate;
mod policy;
mod reporter;

use std::{
    sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use arc_swap::ArcSwap;
use chancery_credential::{Audience, AudiencePattern, Claims};
pub(crate) use chancery_enforcement::Entry;
use chancery_enforcement::{Buffer, Throttles};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use self::advance::Advance;
pub use self::gate::PolicyGate;

/// How long a flush waits for a node to learn that reporting has closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// How a [`Verifier`](crate::Verifier) reports calls to the cluster's call log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum CallReporting {
    /// Calls with the same token, tool and outcome are counted together for a second. Calls to
    /// sensitive audiences and to connections get a record each.
    #[default]
    Counted,
    /// Every call gets its own record.
    Each,
    /// Nothing is reported. Throttles still apply.
    Off,
}

/// The state that a verifier's requests share with its background tasks.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    pub(crate) throttles: Throttles,
    /// Notified after an agent has become throttled.
    pub(crate) throttles_added: watch::Sender<()>,
    pub(crate) throttles_gate: PolicyGate,
    /// The number of calls that the buffer dropped or whose report a node refused. Excludes drops
    /// that the buffer still counts.
    lost: AtomicU64,
    sensitive: ArcSwap<Vec<AudiencePattern>>,
    reporting: AtomicU8,
    buffer: Mutex<Buffer>,
    advance: Advance,
    /// Whether the cluster has been told, or is about to be, to expect further batches.
    is_open: AtomicBool,
    /// Wakes the reporter to say so.
    opened: Notify,
    /// Whether reporting stays open without calls, as it does at a gateway.
    stays_open: AtomicBool,
    /// Asks the reporter to tell the cluster that it has sent everything.
    is_flushing: AtomicBool,
    /// Makes the reporter send at once.
    send_now: Notify,
    /// The number of times that the buffer has been taken and sent.
    rounds_sent: watch::Sender<u64>,
    /// As `rounds_sent`, but a round counts only after the heartbeat that may follow it.
    rounds_finished: watch::Sender<u64>,
    phase: watch::Sender<Phase>,
}

/// The lifecycle of call reporting. A verifier follows the call policy and reports only once it is
/// used to admit calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    #[default]
    Unused,
    Enforcing,
    Closed,
}

impl Calls {
    pub(crate) fn start(&self) {
        if *self.phase.borrow() == Phase::Unused {
            self.phase.send_replace(Phase::Enforcing);
        }
    }

    /// Tells the reporter task to send the remaining calls and then exit.
    pub(crate) fn close(&self) {
        self.phase.send_replace(Phase::Closed);
    }

    async fn reached(&self, phase: Phase) {
        // The sender is a part of `self`, so the channel stays open.
        let _ = self.phase.subscribe().wait_for(|now| *now >= phase).await;
    }

    pub(crate) fn set_reporting(&self, reporting: CallReporting) {
        self.reporting.store(reporting as u8, Ordering::Relaxed);
    }

    /// Adds calls to the next batch. `token` must have a verified signature.
    pub(crate) fn record(&self, audience: &Audience, token: Option<&Claims>, entry: Entry<'_>) {
        let reporting = self.reporting.load(Ordering::Relaxed);
        if reporting == CallReporting::Off as u8 {
            return;
        }
        let each = reporting == CallReporting::Each as u8
            || audience.as_str().starts_with("connection:")
            || self
                .sensitive
                .load()
                .iter()
                .any(|pattern| pattern.matches(audience));
        if self.buffer.lock().add(audience, token, entry, each) {
            self.send_now.notify_one();
        }
        self.open();
    }

    fn open(&self) {
        if !self.is_open.load(Ordering::SeqCst) && !self.is_open.swap(true, Ordering::SeqCst) {
            self.opened.notify_one();
        }
    }

    pub(crate) fn stay_open(&self) {
        self.stays_open.store(true, Ordering::Relaxed);
        self.open();
    }

    pub(crate) fn record_dropped(&self, count: u64) {
        self.buffer.lock().add_dropped(count);
    }

    /// How many calls will never reach the call log.
    pub(crate) fn lost(&self) -> u64 {
        let buffer = self.buffer.lock();
        buffer
            .dropped()
            .saturating_add(self.lost.load(Ordering::Relaxed))
    }

    /// Waits until the calls recorded so far have been sent, and briefly until reporting has closed.
    pub(crate) async fn flush(&self) {
        let (round, closing_round) = {
            let buffer = self.buffer.lock();
            let is_open = self.is_open.load(Ordering::SeqCst);
            self.is_flushing.fetch_or(is_open, Ordering::SeqCst);
            (buffer.last_round(false), buffer.last_round(is_open))
        };
        let mut sent = self.rounds_sent.subscribe();
        self.send_now.notify_one();
        let _ = sent.wait_for(|sent| *sent >= round).await;
        let mut finished = self.rounds_finished.subscribe();
        let _ =
            tokio::time::timeout(CLOSE_TIMEOUT, finished.wait_for(|it| *it >= closing_round)).await;
    }

    /// Drains the buffer, and returns its calls decoded.
    #[cfg(test)]
    pub(crate) fn take(&self) -> Vec<chancery_wire::v1::TokenCalls> {
        use prost::Message as _;
        let batches = self.buffer.lock().take().batches();
        let decode = |bytes: &[u8]| chancery_wire::v1::ReportCallsRequest::decode(bytes).unwrap();
        (batches.iter().flat_map(|it| decode(&it.encoded).tokens)).collect()
    }
}

/// Milliseconds since the Unix epoch.
pub(crate) fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    u64::try_from(since.unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_flush_waits_out_an_outage_only_if_calls_are_unsent() {
        let calls = Calls::default();
        let flush = |limit| tokio::time::timeout(limit, calls.flush());
        calls.stay_open();
        assert!(flush(60 * CLOSE_TIMEOUT).await.is_ok());
        calls.record_dropped(1);
        assert!(flush(2 * CLOSE_TIMEOUT).await.is_err());
    }
}
