//! Commands that are proposed at the same time share their syncs.

use std::time::Duration;

use chancery_authority::Answer;
use futures::future::join_all;

use super::{
    cluster::{Cluster, TIMEOUT, eventually, owner},
    switchboard::Direction,
};
use crate::ProposeError;

/// The leader collects the commands that are proposed meanwhile into one append, and the one thread
/// of storage collects the appends that arrive meanwhile into one sync.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proposals_that_are_made_at_once_share_their_syncs() {
    const AT_ONCE: usize = 512;
    let cluster = Cluster::bootstrapped().await;
    let node = &cluster.nodes[&1];
    let written = || node.log_statistics().unwrap();

    // One after the other: each command is on the disk before the next one is made.
    let before = written();
    for round in 0..16 {
        cluster.add_owner(1, &format!("alone-{round}")).await;
    }
    assert!(written().syncs - before.syncs >= 16, "nothing to share");

    let before = written();
    let proposals = (0..AT_ONCE).map(|number| {
        let proposal = cluster.proposal(owner(&format!("together-{number}")));
        node.propose(proposal, TIMEOUT)
    });
    for outcome in join_all(proposals).await {
        assert!(outcome.unwrap().verdict.is_ok());
    }
    let (syncs, entries) = (
        written().syncs - before.syncs,
        written().entries - before.entries,
    );
    assert!(entries >= AT_ONCE as u64, "{entries} entries");
    assert!(
        syncs * 4 <= AT_ONCE as u64,
        "{syncs} syncs for {AT_ONCE} proposals"
    );
    cluster.end().await;
}

/// Starts a two-node cluster in which node 2 forwards commands to the leader in batches.
async fn forwarding_in_groups() -> Cluster {
    let mut cluster = Cluster::bootstrapped().await;
    cluster.join(2).await;
    cluster.add_owner(2, "taken").await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_command_of_a_forwarded_group_gets_its_own_outcome() {
    let cluster = forwarding_in_groups().await;
    // A rejection waits for a read lease, so the answers come in another order.
    let names: Vec<String> = (0..200)
        .map(|number| match number % 3 {
            0 => "taken".to_owned(),
            _ => format!("new-{number}"),
        })
        .collect();
    let propose = |name| cluster.nodes[&2].propose(cluster.proposal(owner(name)), TIMEOUT);
    let outcomes = join_all(names.iter().map(String::as_str).map(propose)).await;
    for (name, outcome) in names.iter().zip(outcomes) {
        let outcome = outcome.unwrap();
        if name == "taken" {
            assert_eq!(outcome.verdict.unwrap_err().code(), "OWNER_EXISTS");
        } else {
            let added = cluster.nodes[&2].directory().owner(&name.parse().unwrap());
            assert_eq!(outcome.verdict, Ok(Answer::Nothing));
            assert_eq!(outcome.revision, added.unwrap().record.added_at, "{name}");
        }
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_commands_whose_responses_are_lost_have_an_unknown_outcome() {
    let cluster = forwarding_in_groups().await;
    cluster.board.hold(2, 1, Direction::Backward);
    let (names, within) = (["one", "two", "three"], Duration::from_secs(2));
    let propose = |name| cluster.nodes[&2].propose(cluster.proposal(owner(name)), within);
    for outcome in join_all(names.map(propose)).await {
        assert!(
            matches!(outcome, Err(ProposeError::Unknown(_))),
            "{outcome:?}"
        );
    }
    let are_added = async || names.iter().all(|name| cluster.knows_owner(1, name));
    eventually("the leader carried them out", are_added).await;
    cluster.end().await;
}
