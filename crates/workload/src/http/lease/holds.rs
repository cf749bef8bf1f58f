//! The tokens that one process may be using. While a token is held here, the verifier does not
//! acknowledge its revocation.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    task::{Context, Wake, Waker},
};

use chancery_client::{Ended, Hold};
use tokio::{sync::mpsc, time::Instant};

pub(super) struct Holds {
    by_id: HashMap<u64, Hold>,
    on_end: mpsc::UnboundedSender<u64>,
    /// Receives the id of each held token that was revoked or can no longer be checked.
    pub(super) ended: mpsc::UnboundedReceiver<u64>,
    /// When each ended hold is dropped even if the process has not released it, in order.
    deadlines: VecDeque<(Instant, u64)>,
}

struct OnEnd(u64, mpsc::UnboundedSender<u64>);

impl Wake for OnEnd {
    fn wake(self: Arc<Self>) {
        // The connection may have closed.
        let _ = self.1.send(self.0);
    }
}

impl Holds {
    pub(super) fn new() -> Self {
        let (on_end, ended) = mpsc::unbounded_channel();
        Self {
            by_id: HashMap::new(),
            on_end,
            ended,
            deadlines: VecDeque::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Tracks a token's hold under `id`, and returns true, unless the token is already invalid.
    pub(super) fn insert(&mut self, id: u64, mut hold: Hold) -> bool {
        let waker = Waker::from(Arc::new(OnEnd(id, self.on_end.clone())));
        let is_active = hold
            .poll_ended(&mut Context::from_waker(&waker))
            .is_pending();
        if is_active {
            self.by_id.insert(id, hold);
        }
        is_active
    }

    pub(super) fn release(&mut self, id: u64) {
        self.by_id.remove(&id);
    }

    /// Schedules the drop of an ended hold, and returns why it ended. `None` if it is released.
    pub(super) fn drop_at(&mut self, id: u64, deadline: Instant) -> Option<Ended> {
        let ended = self.by_id.get(&id)?.check().err()?;
        self.deadlines.push_back((deadline, id));
        Some(ended)
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.front().map(|(deadline, _)| *deadline)
    }

    pub(super) fn drop_due(&mut self, now: Instant) {
        let due = self
            .deadlines
            .partition_point(|(deadline, _)| *deadline <= now);
        for (_, id) in self.deadlines.drain(..due) {
            self.by_id.remove(&id);
        }
    }
}
