//! Records calls before they are made. Those that arrive while a batch is being sent share the next.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use chancery_credential::Claims;
use chancery_enforcement::Buffer;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    time::timeout,
};

use super::{Calls, Entry, reporter::Reporter};

/// How long a call waits for its record if it is made regardless.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long it waits otherwise.
const REQUIRED_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Advance {
    queue: Mutex<(Buffer, Vec<oneshot::Sender<bool>>)>,
    queued: Notify,
    /// Set from a timeout until a node answers, so that an outage does not delay every call.
    is_stalled: AtomicBool,
    /// The calls that were made without a stored record, and that no node has been told about.
    pub(super) unconfirmed: AtomicU64,
}

impl Calls {
    /// Returns whether the call may be made.
    pub(crate) async fn record_in_advance(
        &self,
        token: &Claims,
        entry: Entry<'_>,
        is_required: bool,
    ) -> bool {
        let advance = &self.advance;
        let (done, stored) = oneshot::channel();
        {
            let (mut queue, done) = (advance.queue.lock(), done);
            if queue.0.has_room() {
                queue.0.add(&token.aud, Some(token), entry, true);
                queue.1.push(done);
            }
        }
        self.open();
        advance.queued.notify_one();
        if is_required {
            return matches!(timeout(REQUIRED_TIMEOUT, stored).await, Ok(Ok(true)));
        }
        if !advance.is_stalled.load(Ordering::Relaxed) {
            match timeout(OPTIONAL_TIMEOUT, stored).await {
                Ok(Ok(true)) => return true,
                Ok(_) => {}
                Err(_) => advance.is_stalled.store(true, Ordering::Relaxed),
            }
        }
        advance.unconfirmed.fetch_add(1, Ordering::Relaxed);
        true
    }
}

impl Advance {
    /// Sends the queued records. Never returns.
    pub(super) async fn run(&self, reporter: &Reporter<'_>) {
        loop {
            self.queued.notified().await;
            let (taken, waiting) = {
                let mut queue = self.queue.lock();
                (queue.0.take(), std::mem::take(&mut queue.1))
            };
            let mut is_stored = true;
            for batch in taken.batches() {
                let answer = reporter.record(&reporter.encode(batch.encoded, 0, 0)).await;
                is_stored &=
                    answer.is_ok_and(|it| it.is_at_majority && it.refused_audiences.is_empty());
            }
            self.is_stalled.store(false, Ordering::Relaxed);
            for done in waiting {
                let _ = done.send(is_stored);
            }
        }
    }
}
