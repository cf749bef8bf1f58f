//! A node that is on another history than its leader stops serving, and its state is kept.

use std::fs;

use chancery_client::v1::subject::Subject;
use chancery_tests::{
    agent::{Agent, add_owner, mint},
    chancery::run,
    cluster::{Cluster, short_retries},
    directory::copy,
    pool::Replica,
    stop::suspend,
    until::until,
};

use super::pools::{HOSTS, admin, refusal, with_pool};

/// Copies the only voter's disk, makes `changes` changes, and returns the voter to the copy.
async fn revert_the_voter(
    cluster: &mut Cluster,
    changes: usize,
    others_have_them: impl AsyncFn(&Cluster),
) {
    let (directory, snapshot) = (
        cluster.nodes[0].directory(),
        cluster.path().join("snapshot"),
    );
    cluster.nodes[0].kill();
    copy(&directory, &snapshot);
    cluster.start(0).await;
    for number in 0..changes {
        add_owner(&cluster.operator(), &format!("lost-{number}")).await;
    }
    others_have_them(cluster).await;
    cluster.nodes[0].kill();
    fs::remove_dir_all(&directory).unwrap();
    fs::rename(snapshot, directory).unwrap();
}

/// The voter wins the same term twice, and its log overtakes the learner's before they meet again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_of_a_reverted_voter_stops_serving_even_after_the_leader_has_overtaken_it() {
    let mut cluster = Cluster::of(1).await;
    let learner = cluster.join().await;
    let agent = Agent::register(&cluster, "billing").await;
    revert_the_voter(&mut cluster, 5, async |cluster| {
        let revision = cluster.status(0).await.unwrap().revision;
        let has_it = async || {
            cluster
                .status(learner)
                .await
                .ok()
                .filter(|it| it.revision >= revision)
        };
        until("the learner had the changes", has_it).await;
    })
    .await;
    cluster.nodes[learner].signal(rustix::process::Signal::STOP);
    cluster.start(0).await;
    suspend(&cluster.operator_at(0), Subject::Agent(agent.id.clone())).await;
    for number in 0..30 {
        add_owner(&cluster.operator_at(0), &format!("new-{number}")).await;
    }
    cluster.nodes[learner].signal(rustix::process::Signal::CONT);

    // The learner exits at the next comparison of the nodes' states, which may come at any time.
    let log = || fs::read_to_string(cluster.nodes[learner].log()).unwrap();
    let is_exiting = || log().contains("the node is stopping");
    let has_noticed = async || {
        let status = cluster.status(learner).await;
        (status.is_ok_and(|it| it.diverged) || is_exiting()).then_some(())
    };
    until("the learner knew that it had diverged", has_noticed).await;
    let client = cluster.client(&[learner], Some(agent.identity()), short_retries());
    assert!(mint(&client).await.is_err());
    assert_ne!(admin(&cluster, "node list")[learner]["serving"], true);
    let doctor = run(&cluster.path(), &["doctor", "--profile", "profile"]);
    let findings = String::from_utf8(doctor.stdout).unwrap();
    assert!(
        findings.contains("from another history") || is_exiting(),
        "{findings}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_is_ahead_of_its_leader_joins_anew_and_its_state_can_be_restored() {
    let mut cluster = with_pool(1, "--max-size 2 --remove-after 1h").await;
    let agent = Agent::register(&cluster, "billing").await;
    let replica = Replica::start(&cluster, "first", HOSTS[0]);
    replica.mint(&cluster, &agent).await;
    revert_the_voter(&mut cluster, 60, async |cluster| {
        let later = Agent::register(cluster, "later").await;
        let client = replica.client(cluster.root(), &later);
        until("the replica knew the new agent", async || {
            mint(&client).await.ok()
        })
        .await;
    })
    .await;
    cluster.start(0).await;
    suspend(&cluster.operator(), Subject::Agent(agent.id.clone())).await;
    let refused = mint(&replica.client(cluster.root(), &agent)).await;
    assert_eq!(
        refused.unwrap_err().reason(),
        Some("AGENT_SUSPENDED"),
        "{}",
        replica.log()
    );

    let mut previous = fs::read_dir(replica.directory.join("previous")).unwrap();
    let kept = previous
        .next()
        .unwrap()
        .unwrap()
        .path()
        .display()
        .to_string();
    assert!(refusal(&cluster, &format!("recover --dir {kept}")).contains("chancery restore"));
    let addresses = "--api 127.0.0.1:1 --peer 127.0.0.1:2 --san 127.0.0.1";
    let restore = format!("restore {kept} --dir new --name new --ca ca {addresses}");
    assert_eq!(admin(&cluster, &restore)["agents"], 2);
}
