//! Schedules read lease renewals.
//!
//! Normally a node waits as long as the lease duration allows ([`renewal_pause`]). It times the
//! request to reach the leader shortly before a heartbeat, which the leader then uses to confirm
//! that it still leads.
//!
//! A node renews after just one tick if a caller is waiting, the last request failed, or the leader
//! has changed.

use std::{
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::future::OptionFuture;
use tokio::{sync::Semaphore, task::JoinHandle, time::sleep};

use super::ReadLeases;
use crate::{
    renewal_pause::{before_heartbeat, renewal_pause},
    status::leader_of,
};

/// The maximum number of concurrent lease requests. At the default tick of 50 ms, 20 requests start
/// before the first one times out.
const MAX_CONCURRENT_REQUESTS: usize = 32;

impl ReadLeases {
    /// Renews the read lease on schedule. Never returns.
    pub(super) async fn on_each_tick(self: Arc<Self>) {
        let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_REQUESTS));
        let mut settings = self.published.settings_changed();
        let mut heartbeat_wait = Duration::ZERO;
        loop {
            let tick = self.tick();
            self.current_tick.send_replace(tick);
            let permit = permits.clone().try_acquire_owned().ok();
            let asked = permit.map(|permit| {
                let this = self.clone();
                tokio::spawn(async move {
                    let _permit = permit;
                    this.try_renew(heartbeat_wait).await
                })
            });
            let answered = self.is_granted(asked, tick, heartbeat_wait);
            heartbeat_wait = tokio::select! {
                next = self.pause(tick, heartbeat_wait, answered) => next,
                // The settings changed, and may have shortened the renewal interval.
                _ = settings.changed() => Duration::ZERO,
            };
        }
    }

    /// Waits for the lease request `asked`, and returns whether it succeeded. Gives up and returns
    /// false if the leader changes or the next scheduled renewal is due.
    ///
    /// There is deliberately no shorter timeout. A leader that answers late is overloaded or
    /// distant, and early retries would only add to its load.
    async fn is_granted(
        &self,
        asked: Option<JoinHandle<bool>>,
        tick: Duration,
        heartbeat_wait: Duration,
    ) -> bool {
        let leader = leader_of(&self.raft);
        let leader_changed = async {
            while leader_of(&self.raft) == leader {
                sleep(tick).await;
            }
        };
        tokio::select! {
            biased;
            answer = OptionFuture::from(asked) => matches!(answer, Some(Ok(true))),
            () = leader_changed => false,
            () = sleep(self.renewal_pause(tick).max(tick + heartbeat_wait)) => false,
        }
    }

    /// Waits until the next request is due, and returns how long the leader may then wait for a
    /// heartbeat to confirm its answer. `heartbeat_wait` is that value for the current request.
    async fn pause(
        &self,
        tick: Duration,
        heartbeat_wait: Duration,
        answered: impl Future<Output = bool>,
    ) -> Duration {
        let asked = self.clocks.boot();
        let passed = || self.clocks.boot().since(asked).unwrap_or_default();
        let until = |due: Duration| sleep(due.saturating_sub(passed()));
        let unhurried = async {
            if !answered.await {
                until(tick).await;
                return Duration::ZERO;
            }
            let renewal_pause = self.renewal_pause(tick);
            // A later answer was not confirmed by a heartbeat, so it does not predict when the next
            // heartbeat is due.
            let due = if passed() < heartbeat_wait {
                passed() + before_heartbeat(renewal_pause, self.heartbeat())
            } else {
                Duration::ZERO
            };
            until(due.max(tick)).await;
            renewal_pause.saturating_sub(passed())
        };
        let is_awaited = AtomicBool::new(false);
        let hurried = async {
            self.awaited.notified().await;
            is_awaited.store(true, Ordering::Relaxed);
            until(tick).await;
        };
        let heartbeat_wait = tokio::select! {
            () = hurried => Duration::ZERO,
            heartbeat_wait = unhurried => heartbeat_wait,
        };
        if is_awaited.load(Ordering::Relaxed) {
            return Duration::ZERO;
        }
        heartbeat_wait
    }

    /// The interval between the leader's heartbeats.
    fn heartbeat(&self) -> Duration {
        let settings = self.published.directory.settings();
        Duration::from_millis(settings.map_or(0, |settings| settings.heartbeat_ms))
    }

    /// How long after an answered request the next one is due if nobody waits for it.
    pub(crate) fn renewal_pause(&self, tick: Duration) -> Duration {
        let settings = self.published.directory.settings();
        // Raft adopts changed election timeouts only on restart, so use the longer of the running
        // and the configured value.
        let election_ms = self.raft.config().election_timeout_max;
        settings.map_or(tick, |settings| {
            let election_ms = settings.election_max_ms.max(election_ms);
            renewal_pause(tick, settings.freshness_ms, election_ms)
        })
    }
}
