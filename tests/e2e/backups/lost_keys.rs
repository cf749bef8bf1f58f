//! Restoring and recovering a cluster whose admins have lost their keys.

use std::{fs, path::Path};

use chancery_tests::{
    agent::{Agent, mint},
    chancery::{Build, json, run, succeed},
    cluster::Cluster,
    released::{LATEST_CLUSTER_VERSION, unpack},
    until::until,
};

use super::{PROFILE, back_up, make_key, resume};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Runs a command that must end with `code`, and returns its standard error.
fn told(home: &Path, code: i32, line: &str) -> String {
    let output = run(home, &words(line));
    let told = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(code), "{line}: {told}");
    told
}

fn new_profile(home: &Path, directory: &str, endpoint: &str, ca: &str) {
    let line = format!("operator key {directory} --endpoint {endpoint} --root {ca}/root.pem");
    // Imitate a user whose shell still selects the lost profile: `operator key` must work although
    // the selected profile does not exist.
    let line = format!("{line} --profile {directory}");
    Build::this().succeed(home, &words(&line));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_with_two_person_approval_is_restored_with_only_the_backup_key_and_root_ca() {
    let mut cluster = Cluster::create(&[]).await;
    let home = cluster.path();
    let agent = Agent::register(&cluster, "billing").await;
    // Returns whether `doctor` warns that losing the only admin's key would lock everyone out. The
    // warning must go to standard error, not to standard output. The exit code is ignored, because
    // it depends on the machine's disk.
    let warns_of_lockout = || {
        let output = run(&home, &words("doctor --profile profile"));
        assert!(!String::from_utf8_lossy(&output.stdout).contains("losing"));
        String::from_utf8_lossy(&output.stderr).contains("losing the only key of root")
    };
    assert!(warns_of_lockout());
    for name in ["carol", "dave"] {
        told(&home, 0, &format!("operator key {name} --profile profile"));
        let add = format!("operator add {name} --role admin --public-key {name}/identity.pub");
        told(&home, 0, &format!("{add} --profile profile"));
    }
    told(
        &home,
        0,
        "settings set --second-person true --profile profile",
    );
    assert!(!warns_of_lockout());
    make_key(&home);
    back_up(&home, "last.age");
    cluster.nodes[0].kill();
    for lost in ["n1", "profile"] {
        fs::remove_dir_all(home.join(lost)).unwrap();
    }

    let verified = json(&home, &words("backup verify last.age --key backup.key"));
    assert_eq!(
        verified["admins"],
        serde_json::json!(["carol", "dave", "root"])
    );
    let position = cluster.request();
    let node = &cluster.nodes[position];
    let (api, peer, san) = (node.api(), node.peer(), node.address);
    new_profile(&home, "profile", &api, "ca");
    new_profile(&home, "new-carol", &api, "ca");
    let restore = format!(
        "restore last.age --key backup.key --ca ca --dir n2 --name n2 --api {api} --peer {peer} \
         --san {san} --replace-admin-key"
    );
    for (mistake, hint) in [
        ("alice=profile/identity.pub", "are: carol, dave, root"),
        ("root=dave/identity.pub", "belongs to another principal"),
        ("root", "NAME=FILE"),
        (
            "root=profile/identity.pub --replace-admin-key root=new-carol/identity.pub",
            "twice",
        ),
    ] {
        let told = told(&home, 2, &format!("{restore} {mistake}"));
        assert!(told.contains(hint), "{told}");
        assert!(!home.join("n2/data").exists());
    }
    let both = "carol=new-carol/identity.pub --replace-admin-key root=profile/identity.pub";
    let restored = json(&home, &words(&format!("{restore} {both}")));
    assert_eq!(restored["resumed_by"], "carol");
    assert_ne!(restored["lineage"], verified["lineage"]);
    cluster.start(position).await;

    let client = agent.at(&cluster, &[position]);
    let refused = mint(&client).await.unwrap_err();
    assert_eq!(refused.reason(), Some("EVERYTHING_SUSPENDED"));
    let lost = format!("whoami --root ca/root.pem --endpoint {api} --identity");
    told(&home, 0, &format!("{lost} dave/identity.key"));
    assert!(
        !run(&home, &words(&format!("{lost} carol/identity.key")))
            .status
            .success()
    );
    let resume = "resume everything --reason restored --profile";
    told(&home, 3, &format!("{resume} profile"));
    told(&home, 0, &format!("{resume} new-carol"));
    until("the agent got tokens", async || mint(&client).await.ok()).await;

    // Two-person approval is still enabled after the restore, and the admins can approve a change
    // with their new keys.
    let change = "settings set --hold-idle-days 90 --profile profile";
    assert!(told(&home, 3, change).contains("SECOND_PERSON_NEEDED"));
    let pending = json(&home, &words("approve --profile new-carol"));
    let number = &pending[0]["number"];
    told(
        &home,
        0,
        &format!("approve {number} --reason checked --profile new-carol"),
    );

    let history = json(&home, &words("history --actor birth --profile profile"));
    let entries = history.as_array().unwrap().iter();
    let commands = Vec::from_iter(entries.map(|it| it["command"].as_str().unwrap()));
    assert_eq!(
        commands[..3],
        ["UPDATE_OPERATOR", "UPDATE_OPERATOR", "SUSPEND"]
    );
    assert!(history[1].to_string().contains("carol"), "{history}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recover_replaces_an_admins_key_only_for_the_holder_of_the_root_ca() {
    let (mut cluster, other) = tokio::join!(Cluster::create(&[]), Cluster::create(&[]));
    let home = cluster.path();
    let agent = Agent::register(&cluster, "billing").await;
    // Start replacing the root CA, but do not finish. This tests recovering a node that still uses
    // the previous root.
    told(&home, 0, "root replace --ca ca --profile profile");
    fs::copy(home.join("profile/root.pem"), home.join("root.pem")).unwrap();
    cluster.nodes[0].kill();
    fs::remove_dir_all(home.join("profile")).unwrap();
    new_profile(&home, "profile", &cluster.nodes[0].api(), ".");
    assert!(told(&home, 2, "recover --dir n1").contains("the admins root"));

    let recover = "recover --dir n1 --yes --replace-admin-key root=profile/identity.pub";
    assert!(told(&home, 1, recover).contains("--ca"));
    let foreign = format!("{recover} --ca {}", other.path().join("ca").display());
    assert!(told(&home, 2, &foreign).contains("does not hold the root CA"));
    succeed(
        &home,
        &[&words(recover)[..], &["--ca", "ca"], &PROFILE].concat(),
    );
    cluster.start(0).await;
    resume(&home);
    let client = agent.at(&cluster, &[0]);
    until("the agent got tokens", async || mint(&client).await.ok()).await;

    // Recovery makes the revision number jump ahead. Check that the replication lag reported for a
    // new, empty node does not count the skipped revisions.
    cluster.admit();
    let lag = until("the leader knew the new node's lag", async || {
        cluster.status(0).await.ok()?.nodes.last()?.lag
    });
    let lag = lag.await;
    assert!((1..100_000).contains(&lag), "{lag}");
}

#[test]
fn an_admins_key_is_replaced_in_the_data_of_older_cluster_versions() {
    for commit in ["9d3fb3d", "def14724", "eabbfc65"] {
        let home = unpack(commit);
        let home = home.path();
        new_profile(home, "new", "127.0.0.1:7411", "cluster/ca");
        let recover = "recover --dir cluster/node";
        let report = told(home, 2, recover);
        let (_, admins) = report.split_once("the admins ").unwrap();
        let admin = admins.split([',', '\n']).next().unwrap();
        let replace = format!("--ca cluster/ca --replace-admin-key {admin}=new/identity.pub");
        let recovered = json(home, &words(&format!("{recover} --yes {replace}")));
        assert_eq!(recovered["cluster_version"], LATEST_CLUSTER_VERSION);
        assert_eq!(recovered["replaced_admins"][0], admin);
        assert_eq!(recovered["resumed_by"], admin);
        // Check the recovered data with a dry run of `recover` (no `--yes`), which verifies the
        // data's consistency and digest as it reads them.
        assert!(told(home, 2, recover).contains("the admins "));
    }
}
