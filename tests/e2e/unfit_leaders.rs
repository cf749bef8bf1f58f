//! A leader that is unreachable or quarantined transfers leadership if another voter can lead, and
//! otherwise keeps leading. `--nocapture` prints the measured times; the simulator's scenarios
//! check the time limits.

use std::time::Instant;

use chancery_client::{Metrics, v1::subject::Subject};
use chancery_tests::{
    agent::{Agent, add_owner, mint},
    chancery::{run, succeed},
    cluster::{Cluster, long_retries},
    network::{Namespaces, Network},
    stop::suspend,
    until::until,
};

const ALL: [usize; 3] = [0, 1, 2];

fn number(position: usize) -> u8 {
    u8::try_from(position + 1).unwrap()
}

fn others(position: usize) -> Vec<usize> {
    Vec::from_iter(ALL.into_iter().filter(|other| *other != position))
}

fn namespaces(cluster: &Cluster) -> Option<&Namespaces> {
    match cluster.network() {
        Network::Namespaces(namespaces) => Some(namespaces),
        _ => None,
    }
}

async fn until_doctor_says(cluster: &Cluster, text: &str) {
    until(&format!("doctor said `{text}`"), || async {
        let said = run(&cluster.path(), &["doctor", "--profile=profile"]);
        let said = String::from_utf8_lossy(&said.stdout);
        said.contains(text).then_some(())
    })
    .await;
}

/// Checks that the other voters still enforce a suspension and mint after `rule` is added to the
/// leader's firewall. Returns the Raft terms from before and after the rule was added, or `None` if
/// network namespaces are unavailable.
async fn serve_despite(rule: &str) -> Option<(u64, u64)> {
    let cluster = Cluster::on_three_hosts(|_| ()).await;
    let (steady, wild) = (
        Agent::register(&cluster, "steady").await,
        Agent::register(&cluster, "wild").await,
    );
    let leader = cluster.leader(&ALL).await;
    let (followers, before) = (others(leader), cluster.status(leader).await.unwrap().term);
    let operator = cluster.client(
        &followers,
        Some(cluster.operator_identity()),
        long_retries(),
    );

    let began = Instant::now();
    namespaces(&cluster)?.filter_incoming(number(leader), rule);
    suspend(&operator, Subject::Agent(wild.id.clone())).await;
    let enforced = began.elapsed();
    for follower in &followers {
        let refused = mint(&wild.at(&cluster, &[*follower])).await.unwrap_err();
        assert_eq!(refused.reason(), Some("AGENT_SUSPENDED"), "{refused}");
        mint(&steady.at(&cluster, &[*follower])).await.unwrap();
    }
    let minted = began.elapsed();
    println!("{rule}: enforced after {enforced:.1?}, both voters minted after {minted:.1?}");
    // Also test an ordinary change, because nodes send it over a different connection than urgent
    // changes such as suspensions.
    add_owner(&operator, "later").await;
    Some((before, cluster.status(followers[0]).await.unwrap().term))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn the_other_voters_serve_when_a_firewall_closes_the_leaders_ports() {
    for verdict in ["drop", "reject with tcp reset"] {
        if let Some((before, after)) =
            serve_despite(&format!("tcp dport 7411-7412 {verdict}")).await
        {
            assert!(after > before, "another node leads");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn the_other_voters_serve_when_the_leader_accepts_no_new_connections() {
    serve_despite("tcp dport 7411-7412 tcp flags syn / syn,ack drop").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn the_leader_keeps_leading_while_no_voter_is_reachable_and_doctor_reports_it() {
    let cluster = Cluster::on_three_hosts(|_| ()).await;
    let agent = Agent::register(&cluster, "steady").await;
    let Some(namespaces) = namespaces(&cluster) else {
        return;
    };
    let leader = cluster.leader(&ALL).await;
    let term = cluster.status(leader).await.unwrap().term;
    let address = cluster.nodes[leader].address;
    for position in ALL {
        let rule = format!("ip saddr != {address} tcp dport 7412 drop");
        namespaces.filter_incoming(number(position), &rule);
    }
    until_doctor_says(&cluster, "most voters cannot connect to the leader").await;
    let follower = cluster.operator_at(others(leader)[0]);
    until(
        "the leader had looked for a successor ten times",
        || async {
            let asked = r#"chancery_peer_requests_total{kind="ProbeVoters"}"#;
            (Metrics::parse(&follower.metrics().await.ok()?).sum(asked) >= 10.0).then_some(())
        },
    )
    .await;
    for position in ALL {
        assert_eq!(cluster.status(position).await.unwrap().term, term);
    }
    mint(&agent.at(&cluster, &[leader])).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quarantined_leader_hands_over_unless_all_other_voters_are_quarantined() {
    let cluster = Cluster::of(2).await;
    let quarantine = |node: usize, through: usize| {
        let (node, through) = (number(node).to_string(), cluster.nodes[through].api());
        let revoke = ["epoch", "revoke", "--node", &node, "--endpoint", &through];
        let options = ["--reason=breached", "--profile=profile"];
        succeed(&cluster.path(), &[&revoke[..], &options].concat());
    };
    let first = cluster.leader(&[0, 1]).await;
    let second = 1 - first;
    quarantine(first, second);
    cluster.leader(&[second]).await;

    quarantine(second, second);
    until_doctor_says(&cluster, "the leader is quarantined").await;
    assert_eq!(cluster.leader(&[0, 1]).await, second);
}
