//! Sends heartbeats at the configured interval.
//!
//! openraft uses its heartbeat interval as the response timeout. Voters with a longer round-trip
//! time respond too late: the leader concludes that it has lost its quorum, refuses writes and
//! stops sending, and another leader is elected. So openraft's own interval is set high
//! (`options`), and the heartbeats in between are sent here.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use chancery_credential::NodeNumber;
use openraft::async_runtime::watch::WatchReceiver as _;

use crate::{published::Published, raft::Raft};

/// Sends heartbeats while this node leads.
pub(crate) struct Heartbeats {
    own: NodeNumber,
    raft: Raft,
    published: Arc<Published>,
    /// The interval before the replicated settings are known.
    default_ms: u64,
    /// Shared with the network, which opens no stream of entries while this is set.
    is_paused: Arc<AtomicBool>,
}

impl Heartbeats {
    pub(crate) fn new(
        own: NodeNumber,
        raft: Raft,
        published: Arc<Published>,
        default_ms: u64,
        is_paused: Arc<AtomicBool>,
    ) -> Self {
        Self {
            own,
            raft,
            published,
            default_ms,
            is_paused,
        }
    }

    /// Sends a heartbeat at each interval while this node leads. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut leaders = self.raft.server_metrics();
        loop {
            let leads = leaders.borrow_watched().current_leader == Some(self.own.0);
            if !leads {
                if leaders.changed().await.is_err() {
                    // Raft has stopped, so the process is about to exit.
                    std::future::pending::<()>().await;
                }
                continue;
            }
            let settings = self.published.directory.settings();
            let every_ms = settings.map_or(self.default_ms, |settings| settings.heartbeat_ms);
            tokio::time::sleep(Duration::from_millis(every_ms)).await;
            if !self.is_paused.load(Ordering::Acquire) {
                // If this node is no longer the leader, openraft sends nothing.
                let _ = self.raft.trigger().heartbeat().await;
            }
        }
    }

    /// Pauses or resumes heartbeats. Pausing lets another voter be elected.
    pub(crate) fn pause(&self, is_paused: bool) {
        self.raft.runtime_config().heartbeat(!is_paused);
        self.is_paused.store(is_paused, Ordering::Release);
    }
}
