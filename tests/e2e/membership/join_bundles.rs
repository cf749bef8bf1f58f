//! Nodes that are admitted twice, under the name of another node, or beside a revoked node.

use chancery_tests::{
    chancery::{json, run},
    cluster::Cluster,
};

use super::transcript::with_profile;

/// The arguments of `node add` for the node at `position`, with the request file `request`.
fn add(cluster: &Cluster, position: usize, request: &str, admission: &str) -> Vec<String> {
    let san = cluster.nodes[position].address.to_string();
    let arguments = [
        "node",
        "add",
        "--request",
        request,
        "--san",
        &san,
        "--ca",
        "ca",
    ];
    let arguments = [&arguments[..], &["--admission", admission]].concat();
    with_profile(&arguments)
        .into_iter()
        .map(Into::into)
        .collect()
}

/// Runs a command that must succeed, and returns its JSON output.
fn succeed(cluster: &Cluster, arguments: &[String]) -> serde_json::Value {
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    json(&cluster.path(), &arguments)
}

/// Runs a command that must fail, and returns its error output.
fn fail(cluster: &Cluster, arguments: &[String]) -> String {
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let output = run(&cluster.path(), &arguments);
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_ne!(output.status.code(), Some(0), "{stderr}");
    stderr
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_added_again_keeps_its_number() {
    let mut cluster = Cluster::of(1).await;
    let position = cluster.request();
    let request = cluster.nodes[position].request_file();
    let request = request.to_str().unwrap();
    let command = add(&cluster, position, request, "n2.admission");
    let first = succeed(&cluster, &command);
    assert_eq!(first["node"], 2);
    let file = cluster.path().join("n2.admission");
    let written = std::fs::read_to_string(&file).unwrap();
    let again = succeed(&cluster, &command);
    assert_eq!(again["node"], 2, "the same command again");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), written);
    // The join bundle is lost, and written again.
    std::fs::remove_file(&file).unwrap();
    assert_eq!(succeed(&cluster, &command)["node"], 2);
    let anew: serde_json::Value =
        serde_json::from_str(&std::fs::read_to_string(&file).unwrap()).unwrap();
    assert_eq!(anew["node"], 2);
    cluster.nodes[position].join("n2.admission");
    cluster.start(position).await;

    // Another node with the same name.
    let (api, peer) = (
        cluster.nodes[position].api(),
        cluster.nodes[position].peer(),
    );
    let request = ["node", "request", "--dir", "other", "--name", "n2"];
    let request = [&request[..], &["--api", &api, "--peer", &peer]].concat();
    let _ = json(&cluster.path(), &request);
    let other = add(&cluster, position, "other/request.json", "other.admission");
    let stderr = fail(&cluster, &other);
    assert!(
        stderr.contains("node 2 already has the name n2, with another peer key"),
        "{stderr}"
    );
    assert!(!cluster.path().join("other.admission").exists());
    let stderr = fail(
        &cluster,
        &add(&cluster, position, "other/request.json", "n2.admission"),
    );
    assert!(
        stderr.contains("contains a different join bundle"),
        "{stderr}"
    );
}

/// A new node must not trust the peer keys of revoked nodes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_join_bundle_omits_revoked_nodes() {
    let mut cluster = Cluster::of(3).await;
    let revoke = ["epoch", "revoke", "--node", "3", "--reason", "a mistake"];
    let _ = json(&cluster.path(), &with_profile(&revoke));
    let position = cluster.request();
    let request = cluster.nodes[position].request_file();
    let command = add(
        &cluster,
        position,
        request.to_str().unwrap(),
        "n4.admission",
    );
    succeed(&cluster, &command);
    let text = std::fs::read_to_string(cluster.path().join("n4.admission")).unwrap();
    let admission: serde_json::Value = serde_json::from_str(&text).unwrap();
    let peers = admission["peers"].as_array().unwrap();
    let numbers: Vec<_> = peers
        .iter()
        .map(|peer| peer["node"].as_u64().unwrap())
        .collect();
    assert_eq!(numbers, [1, 2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replacing_a_removed_node_tells_the_operator_to_promote_the_new_node() {
    let mut cluster = Cluster::of(2).await;
    let remove = with_profile(&["node", "remove", "2"]);
    cluster.build.succeed(&cluster.path(), &remove);
    let new = cluster.request();
    let request = cluster.nodes[new].request_file();
    let add = add(&cluster, new, request.to_str().unwrap(), "new.admission");
    let options = add.iter().skip(2).map(String::as_str);
    let replace = Vec::from_iter(["node", "replace", "2"].into_iter().chain(options));
    let output = run(&cluster.path(), &replace);
    let notes = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && notes.contains("chancery node promote 3"),
        "{notes}"
    );
}
