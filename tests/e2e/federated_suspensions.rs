//! Suspending an agent in its own cluster also suspends it in a federated cluster.

use chancery_tests::{
    chancery::{self, json, succeed},
    cluster::Cluster,
    until::until,
};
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

/// Creates two clusters. The second accepts the agent `visitor` of the first.
async fn federation() -> (Cluster, Cluster) {
    let home = found("home.example").await;
    let abroad = found("abroad.example").await;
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
    (home, abroad)
}

/// Enrols an instance of `visitor` at home, and with its token an instance abroad. Both outlive their
/// programs. Returns their numbers.
async fn enrol_in_both(home: &Cluster, abroad: &Cluster, name: &str) -> [String; 2] {
    let token = abroad.path().join(format!("{name}.token"));
    let copy = format!("cp \"$CHANCERY_TOKEN_FILE\" {}", token.display());
    let run = ["agent", "run", "--dir", name, "--description", name];
    let program = ["visitor", "--profile", "profile", "--", "sh", "-c", &copy];
    succeed(&home.path(), &[&run[..], &program].concat());
    let access = ["platform", "access", "--profile", "profile"];
    let access = chancery::run(&abroad.path(), &access).stdout;
    std::fs::write(abroad.path().join("access.toml"), access).unwrap();
    let command = format!("cat {}", token.display());
    let provider = ["--platform", "access.toml", "--token-command", &command];
    let run = [&run[..], &provider, &["--", "true"]].concat();
    until("the second cluster accepts the token", || async {
        let status = chancery::run(&abroad.path(), &run).status;
        status.success().then_some(())
    })
    .await;
    [home, abroad].map(|cluster| instance(cluster, name)["number"].to_string())
}

fn instance(cluster: &Cluster, description: &str) -> Value {
    let listed = operate(cluster, &["agent", "instances", "visitor"]);
    let mut instances = listed.as_array().unwrap().iter();
    let found = instances.find(|it| it["description"] == description);
    found.unwrap_or_else(|| panic!("{listed}")).clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_suspension_of_an_instance_reaches_only_the_instances_that_it_enrolled_abroad() {
    let (home, abroad) = federation().await;
    operate(&home, &["disallow", "visitor", "https://shop.example"]);
    let grant = format!("{} enrol bearer", url(&abroad));
    operate(&home, &["allow", "visitor", &grant]);
    enrol_in_both(&home, &abroad, "sound").await;
    let [wild, _] = enrol_in_both(&home, &abroad, "wild").await;

    operate(&home, &["suspend", "instance", &wild, "--reason", "wild"]);
    until("the suspension arrived", || async {
        (instance(&abroad, "wild")["suspended"] == true).then_some(())
    })
    .await;
    assert_eq!(instance(&abroad, "sound")["suspended"], false);
    assert!(!is_suspended(&abroad));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspension_reaches_a_federated_cluster_even_after_an_outage() {
    let (home, mut abroad) = federation().await;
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
