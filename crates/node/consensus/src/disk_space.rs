//! Whether the voters' disks have space for non-urgent changes. Disks of equal size fill up at the
//! same time, so their last free space is reserved for suspensions and revocations.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use chancery_credential::NodeNumber;
use chancery_machine::{Disk, DiskSpace};
use parking_lot::Mutex;

use crate::disk_work::run_blocking;

/// How often a node checks its disk.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The free space on this node's disk, and what peers have reported about theirs.
pub(crate) struct DiskMonitor {
    directory: PathBuf,
    own: Mutex<DiskSpace>,
    /// Whether only the reserved space is left on each peer's disk.
    full: Mutex<BTreeMap<NodeNumber, bool>>,
}

impl DiskMonitor {
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self {
            directory,
            own: Mutex::default(),
            full: Mutex::default(),
        }
    }

    /// Polls this node's free disk space until dropped. If a poll hangs, the previous result stays
    /// in effect and no further poll starts.
    pub(crate) async fn watch(self: Arc<Self>) {
        loop {
            let directory = self.directory.clone();
            // After a failure, the previous measurement stays in effect until the next poll.
            if let Ok(Ok(disk)) = run_blocking(move || Disk::of(&directory)).await {
                let room = disk.room();
                measure(disk);
                let before = std::mem::replace(&mut *self.own.lock(), room);
                if room != before {
                    self.log_change(room);
                }
            }
            tokio::time::sleep(CHECK_EVERY).await;
        }
    }

    fn log_change(&self, room: DiskSpace) {
        let directory = self.directory.display();
        match room {
            DiskSpace::Enough => tracing::info!(%directory, "the disk has enough free space again"),
            DiskSpace::Scarce => tracing::warn!(
                %directory,
                "the disk is filling up: free some space, or registrations and mints will soon be \
                 refused"
            ),
            DiskSpace::Kept => tracing::error!(
                %directory,
                "the remaining disk space is reserved for suspensions and revocations: free some \
                 space"
            ),
        }
    }

    /// Whether only the reserved space is left on this node's disk.
    pub(crate) fn is_full(&self) -> bool {
        *self.own.lock() == DiskSpace::Kept
    }

    pub(crate) fn record_report(&self, from: NodeNumber, is_full: bool) {
        self.full.lock().insert(from, is_full);
    }

    /// Keeps only the disk space reports of nodes for which `keep` is true.
    pub(crate) fn retain(&self, keep: impl Fn(&NodeNumber) -> bool) {
        self.full.lock().retain(|node, _| keep(node));
    }

    /// Whether no majority of `voters` has space for non-urgent changes. `own` is this node, which
    /// may be one of them.
    pub(crate) fn is_short(
        &self,
        own: NodeNumber,
        voters: impl Iterator<Item = NodeNumber>,
    ) -> bool {
        let full = self.full.lock();
        let (mut all, mut with_room) = (0_usize, 0_usize);
        for voter in voters {
            all += 1;
            let is_full = if voter == own {
                self.is_full()
            } else {
                full.get(&voter).copied().unwrap_or(false)
            };
            with_room += usize::from(!is_full);
        }
        with_room * 2 <= all
    }
}

#[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
fn measure(disk: Disk) {
    metrics::gauge!("chancery_disk_free_bytes").set(disk.free as f64);
    metrics::gauge!("chancery_disk_bytes").set(disk.total as f64);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_urgent_changes_need_free_space_on_a_majority_of_voters() {
        let room = DiskMonitor::new(PathBuf::new());
        let own = NodeNumber(1);
        let is_short = || room.is_short(own, [1, 2, 3].into_iter().map(NodeNumber));
        assert!(!is_short());
        *room.own.lock() = DiskSpace::Scarce;
        room.record_report(NodeNumber(2), true);
        // A learner does not count.
        room.record_report(NodeNumber(4), true);
        assert!(!is_short());
        *room.own.lock() = DiskSpace::Kept;
        assert!(is_short());
        room.record_report(NodeNumber(2), false);
        assert!(!is_short());
        assert!(room.is_short(own, std::iter::once(own)));
    }
}
