//! Moves OAuth clients to other nodes before this node's removal ends its read lease.
//!
//! Standard OAuth clients do not fail over. So while the node can still answer, it must fail the
//! load balancer's readiness probes and close those clients' connections.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::{sync::watch, time::Instant};

/// How long a drain takes: enough for a load balancer to see two failed probes a second apart, and
/// for the last idle connections to close.
const DRAIN_TIME: Duration = Duration::from_millis(4_500);
/// If the drain is not requested again for this long, the node's removal is treated as abandoned,
/// and the node accepts OAuth clients again.
const ABANDONED_AFTER: Duration = Duration::from_secs(20);

/// Tracks the drain that moves this node's OAuth clients to other nodes before the node is removed.
#[derive(Debug, Default)]
pub struct OauthDrain {
    has_clients: AtomicBool,
    /// When the drain began, and when it was last requested.
    requested: watch::Sender<Option<(Instant, Instant)>>,
}

impl OauthDrain {
    /// Begins or continues the drain, and returns the remaining time. That is zero if this node
    /// has never had an OAuth request.
    pub fn request(&self) -> Duration {
        if !self.has_clients.load(Ordering::Relaxed) {
            return Duration::ZERO;
        }
        let now = Instant::now();
        let began = self.began().unwrap_or(now);
        self.requested.send_replace(Some((began, now)));
        DRAIN_TIME.saturating_sub(now - began)
    }

    /// Whether a drain is in progress, during which the node must report that it is not ready.
    pub fn is_active(&self) -> bool {
        self.began().is_some()
    }

    fn began(&self) -> Option<Instant> {
        let (began, last) = (*self.requested.borrow())?;
        (last.elapsed() < ABANDONED_AFTER).then_some(began)
    }

    pub(crate) fn note_client(&self) {
        if !self.has_clients.load(Ordering::Relaxed) {
            self.has_clients.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) async fn active(&self) {
        let mut changes = self.requested.subscribe();
        while !self.is_active() {
            // The sender is a part of `self`, so the channel stays open.
            let _ = changes.changed().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_drains_only_if_it_has_oauth_clients_and_stops_if_its_removal_is_abandoned() {
        let drain = OauthDrain::default();
        assert_eq!(
            (drain.request(), drain.is_active()),
            (Duration::ZERO, false)
        );
        drain.note_client();
        assert_eq!(drain.request(), DRAIN_TIME);
        tokio::time::advance(DRAIN_TIME).await;
        assert_eq!((drain.request(), drain.is_active()), (Duration::ZERO, true));
        tokio::time::advance(ABANDONED_AFTER).await;
        assert!(!drain.is_active());
        assert_eq!(drain.request(), DRAIN_TIME);
    }
}
