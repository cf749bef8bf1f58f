//! A node whose state is not that of the others stops, and does not start again.

use std::sync::Arc;

use chancery_authority::{Answer, Command, Meta, OwnerRecord, Row, Stamp, Stamped};
use chancery_credential::Revision;

use super::cluster::{Cluster, TIMEOUT, eventually};
use crate::{Clocks, Consensus, SystemClocks, codec, command::EncodedCommand};

/// Enough entries for digests to be recorded in between.
const ENTRIES: usize = 40;

/// Simulates a broken machine: adds a row that no entry wrote.
fn break_state(cluster: &Cluster, number: u64) {
    let ghost = OwnerRecord {
        name: "ghost".parse().unwrap(),
        description: "".into(),
        added_at: Revision(1),
        is_tenant: false,
    };
    let node = &cluster.nodes[&number].inner;
    let mut state = node.published.state.write();
    state.load_row(Row::Owner(Arc::new(ghost)));
}

/// Does what maintenance does: requests the digests, and appends the one that most nodes reported.
async fn compare(cluster: &Cluster, leader: u64) {
    for entry in 0..ENTRIES {
        cluster.add_owner(leader, &format!("owner-{entry}")).await;
    }
    let mut settled = None;
    eventually("most have said what their state was", async || {
        // Leadership can move meanwhile, and only the leader receives the digests.
        let node = &cluster.nodes[&cluster.leader().await];
        if node.inner.read_leases.comparison.asked().is_none() {
            node.begin_comparison();
        }
        settled = node.compared().map(|agreed| (node, agreed));
        settled.is_some()
    })
    .await;
    let (node, (at, digest)) = settled.unwrap();
    let mut proposal = cluster.proposal(Command::CompareState { at, digest });
    proposal.actor = chancery_authority::Actor::Node(node.node());
    proposal.evidence = chancery_authority::Evidence::Nothing;
    // A leader whose own state differs gives no answer.
    if let Ok(outcome) = node.propose(proposal, TIMEOUT).await {
        assert_eq!(outcome.verdict, Ok(Answer::Nothing));
    }
}

async fn stops(cluster: &mut Cluster, number: u64) {
    let ended = cluster.nodes[&number].fatal();
    let ended = tokio::time::timeout(TIMEOUT, ended).await;
    assert!(
        ended.is_ok(),
        "node {number} goes on with a state of its own"
    );
    cluster.stop(number).await;
    let again = Consensus::start(cluster.options(number).await).await;
    let refusal = again.err().map(|error| error.to_string());
    let refusal = refusal.unwrap_or_else(|| panic!("node {number} starts again"));
    assert!(
        refusal.contains("differed from that of most voters"),
        "{refusal}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_with_identical_state_keep_running() {
    let cluster = Cluster::of_three().await;
    let leader = cluster.leader().await;
    compare(&cluster, leader).await;
    for number in [1, 2, 3] {
        cluster.caught_up(number).await;
        cluster.add_owner(number, &format!("after-{number}")).await;
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_diverged_node_stops_permanently_and_the_others_continue() {
    let mut cluster = Cluster::of_three().await;
    let leader = cluster.leader().await;
    let broken = [1, 2, 3].into_iter().find(|number| *number != leader);
    let broken = broken.unwrap();
    break_state(&cluster, broken);
    compare(&cluster, leader).await;
    stops(&mut cluster, broken).await;
    cluster.add_owner(leader, "after").await;
    cluster.end().await;
}

/// The digest of the majority counts, not that of the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_diverged_leader_stops_permanently_and_the_others_continue() {
    let mut cluster = Cluster::of_three().await;
    let leader = cluster.leader().await;
    break_state(&cluster, leader);
    compare(&cluster, leader).await;
    stops(&mut cluster, leader).await;
    let next = cluster.leader().await;
    cluster.add_owner(next, "after").await;
    cluster.end().await;
}

/// A comparison that was rejected proves nothing: any node may have got it into the log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejected_state_comparison_stops_no_node() {
    let cluster = Cluster::of_three().await;
    let leader = cluster.leader().await;
    for entry in 0..ENTRIES {
        cluster.add_owner(leader, &format!("owner-{entry}")).await;
    }
    let node = &cluster.nodes[&leader];
    let at = node.inner.published.marks.newest().unwrap();
    let digest = [9; 32];
    let command = Command::CompareState { at, digest };
    // The actor is an operator, which is not allowed, and the command bypasses the check before the
    // log.
    let proposal = cluster.proposal(command.clone());
    let stamped = Stamped {
        meta: Meta {
            actor: proposal.actor,
            evidence: proposal.evidence,
            via: node.node(),
            authorised_at: proposal.authorised_at,
            reason: proposal.reason,
            request: proposal.request,
            digest: codec::command_digest(&command),
            is_from_files: false,
        },
        command,
        stamp: Stamp {
            time_ms: SystemClocks.wall_ms(),
            wall_clock_ms: None,
            entropy: [7; 32],
        },
    };
    let entry = EncodedCommand(codec::samples::encoded(&stamped));
    let written = node.raft().client_write(entry).await.unwrap();
    let crate::reply::Reply::Outcome(outcome) = written.data else {
        panic!("it was a command");
    };
    let reason = outcome.verdict.unwrap_err().reason();
    assert_eq!(reason, chancery_authority::Reason::RoleMissing);
    for number in [1, 2, 3] {
        cluster.caught_up(number).await;
        cluster.add_owner(number, &format!("after-{number}")).await;
    }
    cluster.end().await;
}

/// No entry follows the divergence, so no periodic comparison can find it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_another_state_gets_no_lease_and_its_reports_do_not_count() {
    let cluster = Cluster::of_three().await;
    let leader = cluster.leader().await;
    let broken = [1, 2, 3].into_iter().find(|number| *number != leader);
    let node = &cluster.nodes[&broken.unwrap()];
    break_state(&cluster, broken.unwrap());
    let revision = cluster.add_owner(leader, "after").await;
    // It may be found out at an earlier entry, which it had not applied when its state broke.
    assert!(node.wait_revision(revision, TIMEOUT).await);
    let is_refused = async || node.status().diverged_for.is_some();
    eventually("the node learns that it has diverged", is_refused).await;
    let enforcer = &node.inner.read_leases.enforcement;
    let report = enforcer.own_report();
    let received = crate::enforcement::ReceivedReport {
        from: node.node(),
        report,
        fingerprint: enforcer.encode(report).fingerprint,
    };
    let at_leader = &cluster.nodes[&leader].inner.read_leases.enforcement;
    assert_eq!(at_leader.trusted_part(received).applied, Revision(0));
    let within = std::time::Duration::from_millis(500);
    assert!(
        node.inner
            .read_leases
            .renew_lease_now(within)
            .await
            .is_err()
    );
    cluster.end().await;
}
