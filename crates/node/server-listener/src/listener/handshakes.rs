//! The TLS handshakes of clients that are in progress, with their gauge.

use std::{net::IpAddr, sync::Arc};

use chancery_consensus::{PoolSlot, SlotPool, client_network};

use super::limits::Limits;

/// A bounded pool of handshakes in progress.
pub(super) struct Handshakes(Arc<SlotPool<IpAddr>>);

/// A handshake in progress; dropping it frees its slot.
#[must_use]
pub(super) struct Handshake(PoolSlot<IpAddr>);

impl Handshakes {
    pub(super) fn within(limits: &Limits) -> Self {
        // Let one address use all handshake slots, because it may be a load balancer with many
        // clients. When the slots run out, the address with the most handshakes loses its oldest
        // one.
        Self(SlotPool::within(limits.handshakes, limits.handshakes))
    }

    pub(super) fn begin(&self, address: IpAddr) -> Handshake {
        metrics::gauge!("chancery_handshakes").increment(1.0);
        Handshake(self.0.take(client_network(address)))
    }
}

impl Handshake {
    /// Resolves when its slot is needed for another handshake.
    pub(super) async fn given_up(&self) {
        self.0.given_up().await;
    }
}

impl Drop for Handshake {
    fn drop(&mut self) {
        metrics::gauge!("chancery_handshakes").decrement(1.0);
    }
}
