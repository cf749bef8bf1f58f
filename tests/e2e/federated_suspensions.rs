//! Suspending an agent in its own cluster also suspends it in a federated cluster.

use chancery_tests::{chancery::json, cluster::Cluster, until::until};
use serde_json::Value;

const VISITOR: &str = "spiffe://home.example/visitor";

fn operate(cluster: &Cluster, arguments: &[&str]) -> Value {
    let arguments = [arguments, &["--profile", "profile"]].concat();
    json(&cluster.path(), &arguments)
}

/// Creates a one-node cluster whose issuer URL is the node's real API address.
async fn found(trust_domain: &str) -> Cluster {
    let settings = ["--trust-domain", trust_domain, "--jwks-max-age", "1s"];
    let cluster = Cluster::create(&settings).await;
    let url = url(&cluster);
    operate(&cluster, &["settings", "set", "--issuer-url", &url]);
    cluster
}

fn url(cluster: &Cluster) -> String {
    format!("https://{}", cluster.nodes[0].api())
}

fn is_suspended(cluster: &Cluster) -> bool {
    let visitor = operate(cluster, &["agent", "get", "visitor"]);
    visitor["kept_down_by"]
        .as_array()
        .is_some_and(|by| !by.is_empty())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspension_reaches_a_federated_cluster_even_after_an_outage() {
    let home = found("home.example").await;
    let mut abroad = found("abroad.example").await;
    // The second cluster accepts the first one's agents, and the first registers the second.
    operate(&abroad, &["allow", "visitor", "https://shop.example buy"]);
    operate(&home, &["allow", "visitor", "https://shop.example buy"]);
    let rule = format!("visitor sub={VISITOR}");
    let (home_root, abroad_root) = (home.root(), abroad.root());
    std::fs::write(abroad.path().join("home.pem"), home_root).unwrap();
    std::fs::write(home.path().join("abroad.pem"), abroad_root).unwrap();
    let (issuer, roots) = (url(&home), ["--roots", "home.pem"]);
    let put = [
        "platform", "put", "home", "--issuer", &issuer, "--rule", &rule,
    ];
    operate(&abroad, &[&put[..], &roots].concat());
    let bundle = format!("{}/v1/bundle.json", url(&abroad));
    let put = [
        "trust-domain",
        "put",
        "abroad.example",
        "--bundle-url",
        &bundle,
    ];
    operate(&home, &[&put[..], &["--roots", "abroad.pem"]].concat());

    let suspend = ["suspend", "agent", "visitor", "--reason", "it went wild"];
    until("the second cluster asked", || async {
        let stopped = operate(&home, &suspend);
        (stopped["elsewhere"]["stopped"][0] == "abroad.example").then_some(())
    })
    .await;
    assert!(is_suspended(&abroad));
    let about = format!("agent:{}", VISITOR.replace("home", "abroad"));
    let history = operate(&abroad, &["history", "--about", &about]);
    assert!(
        history
            .to_string()
            .contains("suspended in the federated trust domain home.example"),
        "{history}"
    );

    // The agent must be resumed in its own cluster first.
    let resume = ["resume", "agent", "visitor", "--reason", "mended"];
    operate(&home, &resume);
    operate(&abroad, &resume);
    assert!(!is_suspended(&abroad));

    abroad.nodes[0].kill();
    let stopped = operate(&home, &suspend);
    let not_yet = stopped["elsewhere"]["not_yet"][0].as_str();
    assert!(
        not_yet.is_some_and(|it| it.starts_with("abroad.example (last polled ")),
        "{stopped}"
    );
    abroad.start(0).await;
    until("the stop arrived", || async {
        is_suspended(&abroad).then_some(())
    })
    .await;
}
