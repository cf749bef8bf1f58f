//! Command priority. Suspensions, revocations and the nodes' own commands go into the Raft log
//! immediately. All other commands share a small in-flight budget, so that a suspension or
//! revocation waits for only a few of them, however many were sent before it.

use std::sync::Arc;

use chancery_authority::{Actor, Command, Priority};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The in-flight limit for non-urgent commands: enough to keep disks and links busy, but small
/// enough to drain quickly over a slow link.
const BUDGET_KIB: u32 = 256;

/// Whether a command bypasses the queue: an urgent command, the bootstrap command or a node's own
/// command.
pub(crate) const fn is_urgent(command: &Command, actor: &Actor) -> bool {
    matches!(command.properties().priority, Priority::Urgent)
        || matches!(actor, Actor::Node(_) | Actor::Bootstrap)
}

/// Limits the total size of the non-urgent commands that a leader has in flight.
pub(crate) struct Budget(Arc<Semaphore>);

impl Default for Budget {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(BUDGET_KIB as usize)))
    }
}

impl Budget {
    /// Waits for the part of the budget that a command of `bytes` bytes needs, in the order of
    /// the calls. The part is returned when the permit is dropped. A command larger than the
    /// budget takes all of it.
    pub(crate) async fn take(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let kib = u32::try_from(bytes.div_ceil(1024)).unwrap_or(u32::MAX);
        let part = self.0.clone().acquire_many_owned(kib.clamp(1, BUDGET_KIB));
        // The semaphore is never closed.
        part.await.ok()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn non_urgent_commands_share_a_budget_and_an_oversized_one_takes_it_all() {
        let budget = Budget::default();
        let part = |bytes| budget.take(bytes).now_or_never().flatten();
        let small = part(300);
        let half = part(128 << 10);
        assert!(small.is_some() && half.is_some());
        assert!(part(128 << 10).is_none(), "1 KiB is missing");
        drop((small, half));
        let all = part(1 << 20);
        assert!(all.is_some() && part(1).is_none());
    }
}
