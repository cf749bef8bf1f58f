//! Records calls before they are made. Those that arrive while a batch is being sent share the next.

use std::time::Duration;

use chancery_credential::Claims;
use chancery_enforcement::Buffer;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    time::timeout,
};

use super::{Calls, Entry, reporter::Reporter};

/// How long a call waits for its record.
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Advance {
    queue: Mutex<(Buffer, Vec<oneshot::Sender<bool>>)>,
    queued: Notify,
}

impl Calls {
    /// Returns whether a majority of the voters has stored the record.
    pub(crate) async fn record_in_advance(&self, token: &Claims, entry: Entry<'_>) -> bool {
        let advance = &self.advance;
        let (done, stored) = oneshot::channel();
        {
            let (mut queue, done) = (advance.queue.lock(), done);
            if queue.0.has_capacity() {
                queue.0.add(&token.aud, Some(token), entry, true);
                queue.1.push(done);
            }
        }
        self.open();
        advance.queued.notify_one();
        matches!(timeout(TIMEOUT, stored).await, Ok(Ok(true)))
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
                let answer = reporter.record(&reporter.encode(batch.encoded, 0)).await;
                is_stored &=
                    answer.is_ok_and(|it| it.is_at_majority && it.refused_audiences.is_empty());
            }
            for done in waiting {
                let _ = done.send(is_stored);
            }
        }
    }
}
