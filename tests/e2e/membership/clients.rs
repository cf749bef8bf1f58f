//! Clients follow the membership, and operators learn which ones do not.

use std::{
    collections::BTreeSet, fs, future::ready, path::PathBuf, process::Command, time::Duration,
};

use chancery_client::{Client, Identity, MEMBERS_FILE, Verifier, VerifierConfig, v1};
use chancery_tests::{
    agent::{Agent, mint},
    chancery::run,
    cluster::{Cluster, long_retries, short_retries},
    directory,
    service::Service,
    until::until,
};
use futures::future::join_all;

use super::transcript::with_profile;

/// Runs an operator's command, and returns its exit code and all of its output.
fn operate(cluster: &Cluster, line: &str) -> (i32, String) {
    let words = Vec::from_iter(line.split(' '));
    let output = run(&cluster.path(), &with_profile(&words));
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

#[track_caller]
fn succeed(cluster: &Cluster, line: &str) -> String {
    let (code, text) = operate(cluster, line);
    assert_eq!(code, 0, "{line}: {text}");
    text
}

/// A copy of the operator's profile, which no command edits.
fn copy_profile(cluster: &Cluster, name: &str) -> PathBuf {
    let copy = cluster.path().join(name);
    directory::copy(&cluster.path().join("profile"), &copy);
    copy
}

async fn node_of(client: &Client) -> u64 {
    client
        .status(v1::StatusRequest::default())
        .await
        .unwrap()
        .node
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_survive_removal_of_their_only_seed_node_even_while_suspended_or_restarted() {
    let mut cluster = Cluster::of(1).await;
    let cluster_home = cluster.path();
    let agent = Agent::register(&cluster, "steady").await;
    let minting = agent.at(&cluster, &[0]).following_membership(None);
    mint(&minting).await.unwrap();
    let service = Service::register(&cluster, "ledger").await;
    let service = service.at(&cluster, &[0]).following_membership(None);
    let verifier = Verifier::follow(&service, VerifierConfig::default());
    verifier.ready(Duration::from_secs(60)).await.unwrap();
    let profile = copy_profile(&cluster, "second");
    copy_profile(&cluster, "nightly");
    fs::write(profile.join(MEMBERS_FILE), "damaged = [").unwrap();
    succeed(&cluster, "stop steady");

    let new = cluster.join().await;
    cluster.promote(new).await;
    let saved = |text: String| {
        let file = profile.join(MEMBERS_FILE);
        let has_text = move || {
            ready(
                fs::read_to_string(&file)
                    .ok()
                    .filter(|it| it.contains(&text)),
            )
        };
        until("the members were saved", has_text)
    };
    let before_restart = Client::from_profile(&profile).unwrap();
    node_of(&before_restart).await;
    saved(cluster.nodes[new].api()).await;
    drop(before_restart);
    let nightly = |line: &str| {
        let line = format!("{line} --profile nightly");
        let output = run(&cluster_home, &Vec::from_iter(line.split(' ')));
        assert!(output.status.success(), "{line}: {output:?}");
    };
    assert!(run(&cluster_home, &["backup", "key"]).status.success());
    nightly("backup create first.age --for backup.pub");
    succeed(&cluster, "node remove 1");
    cluster.nodes[0].kill();

    succeed(
        &cluster,
        &format!("resume agent {} --reason test", agent.id),
    );
    let token = mint(&minting).await.unwrap().token;
    let expected =
        chancery_client::Expectations::of(chancery_tests::agent::AUDIENCE.parse().unwrap());
    let presented = chancery_client::Presented {
        certificate: Some(agent.identity().certificate_thumbprint()),
        ..Default::default()
    };
    until("the verifier accepted the new node's token", || async {
        verifier
            .verify_presented(&token, &expected, &presented)
            .await
            .ok()
    })
    .await;
    let restarted = Client::from_profile(&profile)
        .unwrap()
        .with_retry(long_retries());
    assert_eq!(node_of(&restarted).await, 2);
    saved(format!("removed = [{:?}]", cluster.nodes[0].api())).await;

    nightly("backup create second.age --for backup.pub");

    // Commands that call each node skip the removed seed, but `--endpoint` means exactly that node.
    let status = run(&cluster.path(), &["node", "status", "--profile", "second"]);
    assert!(status.status.success(), "{status:?}");
    let named = format!("--endpoint={}", cluster.nodes[0].api());
    let named = ["owner", "list", "--profile=second", "--timeout=1s", &named];
    assert_eq!(run(&cluster.path(), &named).status.code(), Some(4));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_spread_over_the_nodes_unless_their_endpoints_are_fixed() {
    let cluster = Cluster::of(2).await;
    let client = || cluster.client(&[0], Some(cluster.operator_identity()), long_retries());
    let fixed = client();
    let following: Vec<_> = (0..40)
        .map(|_| client().following_membership(None))
        .collect();
    until("both nodes had clients", || async {
        assert_eq!(node_of(&fixed).await, 1);
        let nodes = BTreeSet::from_iter(join_all(following.iter().map(node_of)).await);
        (nodes.len() == 2).then_some(())
    })
    .await;

    for identity in [None, Some(Identity::generate().unwrap())] {
        let stranger = cluster.client(&[0], identity, long_retries());
        let listed = stranger.list_members(v1::ListMembersRequest::default());
        assert_eq!(listed.await.unwrap().members, []);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_and_node_remove_name_the_clients_that_would_be_stranded() {
    let mut cluster = Cluster::of(1).await;
    let early = Agent::register(&cluster, "early").await.at(&cluster, &[0]);
    let new = cluster.join().await;
    cluster.promote(new).await;
    let late = Agent::register(&cluster, "late")
        .await
        .at(&cluster, &[0, 1]);
    for client in [&early, &late] {
        client.who_am_i(v1::WhoAmIRequest::default()).await.unwrap();
    }

    let stranded = "would strand agent:spiffe://test.example/early at 127.";
    let (code, text) = operate(&cluster, "doctor --output json");
    assert!(
        code == 6 && text.contains(stranded) && !text.contains("/late"),
        "{text}"
    );
    let at_terminal = Command::new("script")
        .args([
            "-qec",
            "\"$CHANCERY\" node remove 1 --profile profile",
            "/dev/null",
        ])
        .env("CHANCERY", cluster.build.path())
        .current_dir(cluster.path())
        .output()
        .unwrap();
    let (code, text) = (
        at_terminal.status.code().unwrap(),
        String::from_utf8_lossy(&at_terminal.stdout),
    );
    assert!(
        code == 3 && text.contains(stranded) && text.contains("--force"),
        "{text}"
    );
    assert!(
        text.contains("up to date: agent:spiffe://test.example/late"),
        "{text}"
    );
    mint(&early).await.unwrap();

    let report = v1::ListMembersRequest {
        reachable: Vec::new(),
        unreachable: vec![cluster.nodes[new].api()],
    };
    let at_first = Agent::register(&cluster, "firewalled")
        .await
        .at(&cluster, &[0]);
    at_first
        .who_am_i(v1::WhoAmIRequest::default())
        .await
        .unwrap();
    at_first.list_members(report.clone()).await.unwrap();
    let (code, text) = operate(&cluster, "node remove 1 --wait 1s");
    assert!(code == 3 && text.contains("/firewalled"), "{text}");
    let reached = v1::ListMembersRequest {
        reachable: report.unreachable,
        unreachable: Vec::new(),
    };
    at_first.list_members(reached).await.unwrap();

    let text = succeed(&cluster, "node remove 1");
    assert!(text.contains(stranded), "{text}");
    mint(&late).await.unwrap();
    mint(&early.with_retry(short_retries())).await.unwrap_err();
}
