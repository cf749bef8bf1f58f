//! Attacks in which agents try to bypass the conditions of their grants.

use chancery_client::v1;

use super::{Fixture, Report};
use crate::agent::{AUDIENCE, Agent, mint_request};

pub(super) async fn run(scene: &Fixture, report: &mut Report) {
    let agent = Agent::register(&scene.cluster, "limited").await;
    let client = scene.patient(&agent);
    let tool = |name: &str, most: Option<u64>| v1::ToolCalls {
        tool: name.to_owned(),
        arguments: most
            .map(|maximum| v1::ArgumentLimit {
                name: "amount".to_owned(),
                maximum,
                ..v1::ArgumentLimit::default()
            })
            .into_iter()
            .collect(),
        ..v1::ToolCalls::default()
    };
    let only = |calls: Vec<v1::ToolCalls>| v1::MintRequest {
        tool_calls: calls,
        ..mint_request()
    };
    for (what, reason, conditions, request) in [
        (
            "an agent mints before its grant begins",
            "GRANT_NOT_IN_FORCE",
            "from=1h",
            mint_request(),
        ),
        (
            "an agent mints after its grant has ended",
            "GRANT_NOT_IN_FORCE",
            "until=2025-01-31T00:00:00Z",
            mint_request(),
        ),
        (
            "an agent uses a tool that its grant does not name",
            "TOOL_CALLS_NOT_GRANTED",
            "tool=pay(amount<=100)",
            only(vec![tool("refund", Some(1))]),
        ),
        (
            "an agent passes more to a tool than its grant allows",
            "TOOL_CALLS_NOT_GRANTED",
            "tool=pay(amount<=101)",
            only(vec![tool("pay", Some(1_000))]),
        ),
        (
            "an agent leaves out the limit of its grant",
            "TOOL_CALLS_NOT_GRANTED",
            "tool=pay(amount<=102)",
            only(vec![tool("pay", Some(50)), tool("pay", None)]),
        ),
    ] {
        let grant = format!("{AUDIENCE} ledger:read {conditions}");
        scene.operate(&["agent", "update", "limited", "--grant", &grant]);
        report.refused(what, reason, &client.mint(request).await);
    }
    // A request without restrictions inherits those of the grant.
    let token = client.mint(mint_request()).await.unwrap().token;
    let claims: serde_json::Value =
        jsonwebtoken::dangerous::insecure_decode_claims(&token).unwrap();
    let limits = claims["authorization_details"].to_string();
    report.holds(
        "a token has no limits, because nobody asked for them",
        limits.contains("102"),
        &|| format!("its limits are {limits}"),
    );
    let ending = format!("{AUDIENCE} ledger:read until=30s");
    scene.operate(&["agent", "update", "limited", "--grant", &ending]);
    let minted = client.mint(mint_request()).await.unwrap();
    let latest = crate::platform::now_s() + 31;
    report.holds(
        "a token outlives the grant that it was minted under",
        minted.expires_at <= latest,
        &|| format!("it expires at {}", minted.expires_at),
    );
}
