//! A webhook's receiver rejects some events, or fails on them.

use std::{fs, sync::Arc};

use axum::{
    Router,
    http::{HeaderMap, StatusCode, header::USER_AGENT},
};
use chancery_tests::{
    agent::Agent,
    chancery::{run, succeed, write_secret},
    cluster::Cluster,
    https_server::HttpsServer,
};
use parking_lot::Mutex;

pub const KEY: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
/// The agents for which findings are raised, in this order.
const AGENTS: [&str; 3] = ["rejected", "crashing", "accepted"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejected_webhook_event_is_reported_and_blocks_no_other() {
    let cluster = Cluster::create(&[]).await;
    let home = cluster.path();
    for agent in AGENTS {
        Agent::register(&cluster, agent).await;
        succeed(&home, &["slow", agent, "--profile", "profile"]);
    }
    let posts = Arc::new(Mutex::new(Vec::new()));
    let noted = posts.clone();
    let receive = async move |headers: HeaderMap, event: String| {
        assert!(headers[USER_AGENT].as_bytes().starts_with(b"chancery/"));
        let is_named = |agent: &&str| event.contains(&format!("/{agent}"));
        let agent = AGENTS.into_iter().find(is_named).unwrap();
        let mut posts = noted.lock();
        posts.push(agent);
        let status = match agent {
            "rejected" => StatusCode::UNPROCESSABLE_ENTITY,
            "crashing" if !posts.contains(&"accepted") => StatusCode::INTERNAL_SERVER_ERROR,
            _ => StatusCode::OK,
        };
        // Only the status counts, even if the body is not text.
        (status, [0xff_u8])
    };
    let server = HttpsServer::bind().await;
    fs::write(home.join("hook.pem"), &server.root).unwrap();
    write_secret(&home.join("hook.key"), KEY);
    let command = format!(
        "findings --webhook {} --webhook-key hook.key --webhook-roots hook.pem --profile profile",
        server.url
    );
    server.serve(Router::new().fallback(receive));

    let output = run(&home, &command.split(' ').collect::<Vec<_>>());
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(
        *posts.lock(),
        ["rejected", "crashing", "accepted", "crashing"],
        "{said}"
    );
    assert_eq!(output.status.code(), Some(3), "{said}");
    let lost: Vec<_> = said
        .lines()
        .filter(|line| line.contains("was not delivered"))
        .collect();
    assert!(
        matches!(lost[..], [only] if only.contains("422") && only.contains("/rejected")),
        "{said}"
    );
}
