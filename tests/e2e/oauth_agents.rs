//! What an agent can do with its own tokens at the OAuth endpoints.

use chancery_tests::{
    agent::Agent,
    chancery::succeed,
    cluster::Cluster,
    oauth::{ask, body, token},
};
use serde_json::json;

const ORIGIN: &str = "https://mcp.example";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_can_set_may_act_and_introspects_only_its_own_tokens() {
    let cluster = Cluster::of(1).await;
    let billing = Agent::register(&cluster, "billing").await;
    let other = Agent::register(&cluster, "other").await;
    let grant = format!("{ORIGIN} read");
    let allow = ["allow", "billing", &grant, "--profile", "profile"];
    succeed(&cluster.path(), &allow);
    let (own, others) = (billing.identity(), other.identity());
    // URL libraries add a slash to an origin.
    let form = format!("grant_type=client_credentials&resource={ORIGIN}/&may_act=other");
    let (status, minted) = token(&cluster, Some(&own), &form).await;
    assert_eq!(status, 200, "{minted}");

    let form = format!("token={}", minted["access_token"].as_str().unwrap());
    let introspect =
        async |who| body(&ask(&cluster, 0, Some(who), "/oauth/introspect", &form).await);
    let said = introspect(&own).await;
    assert_eq!(said["active"], true, "{said}");
    assert_eq!(said["aud"], ORIGIN);
    assert_eq!(said["may_act"]["sub"], other.id.as_str());
    assert_eq!(introspect(&others).await, json!({ "active": false }));

    let near_miss = format!("grant_type=client_credentials&resource={ORIGIN}//");
    let (status, refused) = token(&cluster, Some(&own), &near_miss).await;
    let hint = format!("did you mean `{ORIGIN}`");
    assert!(refused.to_string().contains(&hint), "{status} {refused}");
}
