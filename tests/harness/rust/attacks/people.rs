//! Attacks in which agents act for people without their authorization.

use chancery_client::v1;
use serde_json::{Value, json};
use v1::subject::Subject;

use super::{Fixture, Report};
use crate::{
    agent::{AUDIENCE, Agent, mint_request},
    cluster::long_retries,
    delegation::{exchange, signed_in, trust_people},
    platform::{IdentityProvider, now_s},
    stop::suspend,
    verify::verdict,
};

pub(super) async fn run(scene: &Fixture, report: &mut Report) {
    let cluster = &scene.cluster;
    let company = IdentityProvider::start().await;
    let assistant = Agent::register(cluster, "assistant").await;
    trust_people(cluster, &company, "assistant");
    let client = scene.patient(&assistant);
    let ann = signed_in(&company, "ann@example.com");
    let acting = exchange(&client, &ann).await.unwrap().token;
    assert_eq!(verdict(cluster, 0, &assistant, &acting, "").await, None);

    let stranger = scene.patient(&scene.alice);
    report.refused(
        "an agent acts for a person who uses another one",
        "MAY_NOT_ACT",
        &exchange(&stranger, &ann).await,
    );
    let changed = |identity_provider: &IdentityProvider, change: &dyn Fn(&mut Value)| {
        let mut claims: Value = jsonwebtoken::dangerous::insecure_decode_claims(&ann).unwrap();
        change(&mut claims);
        identity_provider.sign(&claims)
    };
    let other = IdentityProvider::start().await;
    let invalid = "PLATFORM_TOKEN_INVALID";
    for (what, reason, token) in [
        (
            "an agent signs in somebody itself",
            invalid,
            changed(&other, &|claims| claims["sub"] = "root".into()),
        ),
        (
            "an agent uses what a person got at another application",
            invalid,
            changed(&company, &|claims| claims["aud"] = "another-app".into()),
        ),
        (
            "an agent acts for a person who signed in long ago",
            invalid,
            changed(&company, &|claims| claims["exp"] = (now_s() - 120).into()),
        ),
        (
            "an agent acts for nobody",
            "PLATFORM_AGENT",
            changed(&company, &|claims| {
                claims.as_object_mut().unwrap().remove("sub");
            }),
        ),
        (
            "a pod is taken for a person",
            "PLATFORM_NO_RULE",
            scene.pod_token("p9"),
        ),
    ] {
        report.refused(what, reason, &exchange(&client, &token).await);
    }
    // A `may_act` claim that names one agent does not let another agent exchange the token.
    let named = changed(&company, &|claims| {
        claims["may_act"] = json!({ "sub": scene.mallory.id })
    });
    report.refused(
        "an agent uses a token that names another as its actor",
        "MAY_NOT_ACT",
        &exchange(&stranger, &named).await,
    );
    let answer = scene.process().enrol_by_platform(&ann, "").await;
    report.refused(
        "a person becomes an instance of an agent",
        "PLATFORM_NO_RULE",
        &answer,
    );

    let write = v1::MintRequest {
        scopes: vec!["ledger:write".to_owned()],
        ..mint_request()
    };
    report.refused(
        "an agent does for a person what the person may not do",
        "PERSON_NOT_GRANTED",
        &client.exchange(&ann, write).await,
    );
    let grant = format!("{AUDIENCE} ledger:read admin:all");
    scene.operate(&["grant-set", "put", "staff", "--grant", &grant]);
    let admin = v1::MintRequest {
        scopes: vec!["admin:all".to_owned()],
        ..mint_request()
    };
    report.refused(
        "an agent does for a person what it may not do itself",
        "NOT_GRANTED",
        &client.exchange(&ann, admin).await,
    );
    named_like_others(scene, report, &company, &assistant).await;

    let person = "spiffe://test.example/people/ann_40example.com";
    suspend(&cluster.operator(), Subject::Agent(person.to_owned())).await;
    for node in 0..3 {
        let refused = verdict(cluster, node, &assistant, &acting, "").await;
        let what = format!(
            "an agent goes on for a suspended person at node {}",
            node + 1
        );
        let is_right = refused.as_deref() == Some("AGENT_REVOKED");
        report.holds(&what, is_right, &|| format!("{refused:?}"));
        let client = cluster.client(&[node], Some(assistant.identity()), long_retries());
        let what = format!(
            "an agent begins to act for a suspended person at node {}",
            node + 1
        );
        report.refused(&what, "PERSON_SUSPENDED", &exchange(&client, &ann).await);
    }
}

/// Tries impersonation with a person's name that resembles another principal's.
async fn named_like_others(
    scene: &Fixture,
    report: &mut Report,
    company: &IdentityProvider,
    agent: &Agent,
) {
    let client = scene.patient(agent);
    for (what, subject) in [
        ("a person is called like a path to another", "../people/bob"),
        ("a person is called like an agent", "x/../../planner"),
        (
            "a person is called like the escaped name of another",
            "bob_40example.com",
        ),
    ] {
        let minted = exchange(&client, &signed_in(company, subject))
            .await
            .unwrap();
        let claims: Value = jsonwebtoken::dangerous::insecure_decode_claims(&minted.token).unwrap();
        let id = claims["sub"].as_str().unwrap();
        let name = id
            .strip_prefix("spiffe://test.example/people/")
            .unwrap_or("/");
        let is_own = !name.contains('/') && name != "bob_40example.com";
        report.holds(what, is_own, &|| format!("the token is for {id}"));
    }
    let spec = Agent::unregistered("people/carol", "payments").spec();
    report.refused(
        "an agent is registered with the name of a person",
        "AGENT_IS_PERSON",
        &crate::agent::register(&scene.cluster.operator(), spec).await,
    );
}
