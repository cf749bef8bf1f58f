//! Access reviews: an owner removes unused grants, and then transfers its agents to another owner.

use std::{
    fs,
    time::{SystemTime, UNIX_EPOCH},
};

use chancery_client::v1;
use chancery_tests::{
    agent::{AUDIENCE, Agent, OWNER, mint, register},
    chancery::{json, run, succeed},
    cluster::Cluster,
    until::until,
};
use chancery_wire::peer::{ActivityTimes, RevisionAt};
use prost::Message;
use serde_json::Value;

const DAY_S: u64 = 86_400;

/// Seeds a stopped node with 100 days of activity history without any mint.
fn remember(cluster: &Cluster) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let since = now.as_secs() - 100 * DAY_S;
    let times = ActivityTimes {
        reporting: Vec::new(),
        since,
        revisions: vec![RevisionAt {
            at: since,
            revision: 1_000_000,
        }],
    };
    let file = cluster.nodes[0].directory().join("records/activity");
    fs::write(file, times.encode_length_delimited_to_vec()).unwrap();
}

fn with_profile<'a>(arguments: &[&'a str]) -> Vec<&'a str> {
    [arguments, &["--profile", "profile"]].concat()
}

fn shown(cluster: &Cluster, arguments: &[&str]) -> Value {
    json(&cluster.path(), &with_profile(arguments))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_removes_unused_grants_and_transfers_its_agents() {
    let mut cluster = Cluster::of(1).await;
    Agent::register(&cluster, "idle").await;
    let billing = Agent::unregistered("billing", OWNER);
    let mut spec = billing.spec();
    spec.grants.push(v1::Grant {
        audience: "https://mail.example".to_owned(),
        scopes: vec!["mail:send".to_owned()],
        ..v1::Grant::default()
    });
    register(&cluster.operator(), spec).await.unwrap();

    // Without activity history, no grant is reported as unused.
    assert_eq!(
        shown(&cluster, &["review", OWNER]),
        Value::Array(Vec::new())
    );
    assert_eq!(cluster.nodes[0].stop(), Some(0));
    remember(&cluster);
    cluster.start(0).await;
    let token = mint(&billing.at(&cluster, &[0])).await.unwrap().token;
    let unused = |review: &Value, agent: &str| {
        let id = format!("/{agent}");
        let mut agents = review.as_array().unwrap().iter();
        let found = agents.find(|it| it["agent"].as_str().unwrap().ends_with(&id));
        found.map(|it| it["unused"].clone())
    };
    let mail = serde_json::json!(["https://mail.example mail:send"]);
    until("the review knew what billing used", || async {
        let review = shown(&cluster, &["review", OWNER]);
        (unused(&review, "billing")? == mail).then_some(())
    })
    .await;

    // The review previews its changes, and then removes exactly those grants.
    let grants = |agent: &str| {
        let agent = shown(&cluster, &["agent", "get", agent]);
        agent["grants"].as_array().unwrap().len()
    };
    assert_eq!((grants("billing"), grants("idle")), (2, 1));
    let narrow = ["review", OWNER, "--narrow", "--reason", "spring cleaning"];
    let narrowed = shown(&cluster, &narrow);
    assert_eq!(unused(&narrowed, "billing"), Some(mail));
    assert_eq!((grants("billing"), grants("idle")), (1, 0));
    fs::write(cluster.path().join("token"), token).unwrap();
    let certificate = billing.identity().certificate_pem();
    fs::write(cluster.path().join("billing.pem"), certificate).unwrap();
    let verify = ["token", "verify", "token", "--audience", AUDIENCE];
    let verify = [&verify[..], &["--certificate", "billing.pem"]].concat();
    succeed(&cluster.path(), &with_profile(&verify));

    // A departing owner needs a successor, and the transfer must not lift a suspension.
    succeed(&cluster.path(), &with_profile(&["owner", "add", "travel"]));
    let leave = ["owner", "leave", OWNER, "--to", "travel"];
    let suspend = ["suspend", "owner", OWNER, "--reason", "a test"];
    succeed(&cluster.path(), &with_profile(&suspend));
    let refused = run(&cluster.path(), &with_profile(&leave));
    assert_eq!(refused.status.code(), Some(3), "{refused:?}");
    let resume = ["resume", "owner", OWNER, "--reason", "a test"];
    succeed(&cluster.path(), &with_profile(&resume));
    assert_eq!(shown(&cluster, &leave).as_array().unwrap().len(), 2);
    assert_eq!(
        shown(&cluster, &["agent", "get", "idle"])["owners"][0],
        "travel"
    );
    assert_eq!(shown(&cluster, &leave), Value::Array(Vec::new()));
}
