//! A leader that answers, but whose entries are not committed, does not stay the leader.

use chancery_authority::{Answer, Command};
use chancery_credential::Subject;

use super::cluster::{Cluster, TIMEOUT, eventually, owner};
use crate::{Clocks, SystemClocks};

impl Cluster {
    /// Makes the leader's links drop large packets, then proposes a large entry that cannot commit.
    async fn lose_large_entries_of(&self, leader: u64) {
        for number in self.nodes.keys().filter(|number| **number != leader) {
            self.board.narrow(leader, *number);
        }
        let mut large = self.proposal(owner("large"));
        // The command will be rejected for its length, but only by the log, because it is marked as
        // a retry.
        large.reason = "x".repeat(8_000);
        large.retried = true;
        let node = self.nodes[&leader].clone();
        tokio::spawn(async move { node.propose(large, TIMEOUT).await });
        eventually("the entry is in the log", async || {
            let status = self.nodes[&leader].status();
            status.last_log > status.committed
        })
        .await;
    }

    fn is_fresh(&self, number: u64) -> bool {
        let freshness = self.nodes[&number].view().freshness();
        freshness.is_some_and(|freshness| freshness.age(SystemClocks.boot()).is_ok())
    }

    async fn suspend_everything(&self, through: u64) {
        let suspend = Command::Suspend(Subject::Everything);
        let outcome = self.command(through, suspend).await.unwrap();
        assert_eq!(outcome.verdict, Ok(Answer::Nothing));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_large_packets_are_lost_lets_another_lead() {
    let cluster = Cluster::of_three().await;
    let previous = cluster.leader().await;
    cluster.lose_large_entries_of(previous).await;
    let other = if previous == 1 { 2 } else { 1 };
    cluster.suspend_everything(other).await;
    let leader = cluster.leader_among(previous).await;
    assert_ne!(leader, previous);
    cluster.caught_up(previous).await;
    // A TLS handshake has large packets too, so the former leader cannot replace a lost connection.
    cluster.board.heal();
    cluster.suspend_everything(previous).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_node_gets_a_lease_while_revocations_cannot_commit() {
    let mut cluster = Cluster::of_three().await;
    let leader = cluster.leader().await;
    let others: Vec<u64> = cluster.nodes.keys().copied().collect();
    let others: Vec<u64> = others.into_iter().filter(|it| *it != leader).collect();
    cluster.stop(others[0]).await;
    // The remaining follower lacks the entry, so it cannot lead either.
    cluster.lose_large_entries_of(leader).await;
    for number in [leader, others[1]] {
        eventually("stale", async || !cluster.is_fresh(number)).await;
    }
    cluster.board.heal();
    cluster.suspend_everything(others[1]).await;
    eventually("fresh", async || cluster.is_fresh(leader)).await;
    cluster.end().await;
}
