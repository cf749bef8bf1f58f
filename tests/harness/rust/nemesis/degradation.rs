//! Faults that degrade nodes without stopping them.

use std::time::Duration;

use fastrand::Rng;

use super::rig::{Rig, number};
use crate::{flood::Flood, network::Network, small_disk::SmallDisk};

/// The free space to leave, in MiB: less than a node reserves for suspensions on a small disk.
const LEFT_MIB: u64 = 20;
/// The duration of a sync on a disk that is slow and not broken.
const SLOW_SYNC: Duration = Duration::from_millis(150);
const HOUR: Duration = Duration::from_secs(3_600);

impl Rig {
    pub(super) async fn lose_large_packets(&self, leader: usize, hold: Duration) -> String {
        let Network::Namespaces(namespaces) = self.cluster.network() else {
            chancery_testing::skip(
                "network namespaces are not permitted: no large packets are lost",
            );
            return "no: network namespaces are not permitted".to_owned();
        };
        namespaces.lose_large_packets(number(leader));
        self.hold_and_heal(leader, hold).await
    }

    pub(super) async fn disk_hangs(&self, leader: usize, hold: Duration) -> String {
        // Make syncs hang until the fault is lifted.
        self.syncs[leader].sync_takes(HOUR);
        tokio::time::sleep(hold).await;
        self.syncs[leader].sync_takes(Duration::ZERO);
        self.cluster.nodes[leader].name.clone()
    }

    pub(super) async fn disks_slow(&self, hold: Duration) -> String {
        let all = |takes| self.syncs.iter().for_each(|disk| disk.sync_takes(takes));
        all(SLOW_SYNC);
        tokio::time::sleep(hold).await;
        all(Duration::ZERO);
        "all".to_owned()
    }

    /// Nearly fills all nodes' disks for `hold`, frees them, and asserts that no node has exited.
    pub(super) async fn disks_fill_together(&mut self, hold: Duration) -> String {
        let disks: Vec<&SmallDisk> = self.disks.iter().flatten().collect();
        if disks.is_empty() {
            return "no: no permission to mount a disk".to_owned();
        }
        disks.iter().for_each(|disk| disk.leave(LEFT_MIB));
        tokio::time::sleep(hold).await;
        disks.iter().for_each(|disk| disk.free_space());
        for node in &mut self.cluster.nodes {
            assert_eq!(node.ended(), None, "{} runs", node.name);
        }
        "all".to_owned()
    }

    pub(super) async fn flood(&self, hold: Duration) -> String {
        let flood = Flood::begin(&self.cluster, &format!("flood-{}", hold.as_nanos()), 32);
        tokio::time::sleep(hold).await;
        drop(flood);
        "all".to_owned()
    }

    pub(super) async fn most_clocks_stepped(&self, hold: Duration, rng: &mut Rng) -> String {
        let ahead = rng.bool();
        for clock in &self.clocks[..2] {
            clock.set(HOUR, ahead);
        }
        self.hold_and_heal(0, hold).await;
        let direction = if ahead { "ahead" } else { "back" };
        format!("n1 and n2, an hour {direction}")
    }
}
