//! A cluster is created, grows, and accepts commands on any node.

use chancery_authority::{Answer, Reason};
use chancery_credential::NodeNumber;

use super::cluster::{Cluster, TIMEOUT, eventually, owner};
use crate::{BootstrapError, ChangeError, MembershipChange, Progress, Step};

fn enrol(number: u64) -> MembershipChange {
    MembershipChange::Enrol(NodeNumber(number))
}

fn promote(number: u64) -> MembershipChange {
    MembershipChange::Promote(NodeNumber(number))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_grows_from_one_node_to_three_voters() {
    let mut cluster = Cluster::bootstrapped().await;
    cluster.join(2).await;
    let status = cluster.nodes[&1].status();
    let voters: Vec<bool> = status.members.iter().map(|member| member.voter).collect();
    assert_eq!(voters, [true, false], "a learner first");

    cluster.join(3).await;
    for number in [2, 3] {
        cluster.promote(number).await;
    }
    for number in [1, 2, 3] {
        eventually("three voters", async || {
            let status = cluster.nodes[&number].status();
            !status.joint && status.members.iter().filter(|member| member.voter).count() == 3
        })
        .await;
    }

    // Enrolling and promoting node 2 a second time succeeds as a no-op.
    let leader = cluster.leader().await;
    cluster.nodes[&leader]
        .change_membership(enrol(2), TIMEOUT)
        .await
        .unwrap();
    cluster.nodes[&leader]
        .change_membership(promote(2), TIMEOUT)
        .await
        .unwrap();
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_is_created_once() {
    let cluster = Cluster::bootstrapped().await;
    let again = cluster.nodes[&1]
        .bootstrap(cluster.bootstrap(), cluster.request(), TIMEOUT)
        .await;
    let rejection = again.unwrap().verdict.unwrap_err();
    assert_eq!(rejection.reason(), Reason::AlreadyBootstrapped);

    let mut other = cluster.bootstrap();
    other.cluster_id.random += 1;
    let refused = cluster.nodes[&1]
        .bootstrap(other, cluster.request(), TIMEOUT)
        .await;
    assert!(
        matches!(refused, Err(BootstrapError::NotHere(_))),
        "{refused:?}"
    );
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_node_accepts_a_command_and_reads_its_own_write() {
    let cluster = Cluster::of_three().await;
    let leader = cluster.leader().await;
    for number in [1, 2, 3] {
        let name = format!("through-{number}");
        let revision = cluster.add_owner(number, &name).await;
        assert!(
            cluster.knows_owner(number, &name),
            "read where it was written"
        );
        let node = &cluster.nodes[&number];
        assert!(node.view().revision() >= revision);
        assert_eq!(
            node.status().leader,
            Some(NodeNumber(leader)),
            "no election on the way"
        );
    }
    let digests = async |number: u64| {
        cluster.caught_up(number).await;
        cluster.nodes[&number].state_digest()
    };
    let first = digests(1).await;
    assert_eq!(first, digests(2).await);
    assert_eq!(first, digests(3).await);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_is_sent_twice_is_carried_out_once() {
    let cluster = Cluster::of_three().await;
    let proposal = cluster.proposal(owner("treasury"));
    let first = cluster.nodes[&2]
        .propose(proposal.clone(), TIMEOUT)
        .await
        .unwrap();
    let again = cluster.nodes[&3]
        .propose(proposal.clone(), TIMEOUT)
        .await
        .unwrap();
    assert_eq!(first, again, "the outcome of the first time");

    let mut other = proposal;
    other.command = owner("another");
    let refused = cluster.nodes[&1].propose(other, TIMEOUT).await.unwrap();
    assert_eq!(refused.verdict.unwrap_err().reason(), Reason::RequestReused);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_admitted_learners_that_caught_up_become_voters() {
    let mut cluster = Cluster::bootstrapped().await;
    let refused = |result: Result<Progress, ChangeError>| match result {
        Err(ChangeError::Refused(why) | ChangeError::NotYet(why)) => why,
        other => panic!("{other:?}"),
    };
    let node = cluster.nodes[&1].clone();
    let why = refused(node.change_membership(enrol(9), TIMEOUT).await);
    assert!(why.contains("has not been added"), "{why}");

    cluster.install_machine(2).await;
    cluster.admit(2).await;
    let why = refused(node.change_membership(promote(2), TIMEOUT).await);
    assert!(why.contains("not a member"), "{why}");

    // Its process does not run yet, so it cannot have caught up.
    node.change_membership(enrol(2), TIMEOUT).await.unwrap();
    assert_eq!(node.status().members.len(), 2);
    let why = refused(node.change_membership(promote(2), TIMEOUT).await);
    assert!(why.contains("not heard from"), "{why}");

    cluster.start(2).await;
    cluster.promote(2).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn event_subscribers_see_each_change_in_order() {
    let cluster = Cluster::bootstrapped().await;
    let node = &cluster.nodes[&1];
    let mut events = node.events();
    let mut written = Vec::new();
    for name in ["a", "b", "c"] {
        written.push(cluster.add_owner(1, name).await);
    }
    for revision in written {
        let Step::Applied {
            revision: seen,
            events,
            previous,
        } = events.next().await.unwrap()
        else {
            panic!("no snapshot was installed");
        };
        assert_eq!(seen, revision);
        assert!(previous < revision);
        let last = events.last().unwrap();
        assert!(matches!(
            last,
            chancery_authority::Event::Answer {
                answer: Answer::Nothing,
                ..
            }
        ));
    }
    cluster.end().await;
}
