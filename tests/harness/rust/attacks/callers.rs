//! Attacks by authenticated callers that exceed their permissions.

use chancery_client::{Client, meta, v1};

use super::{Fixture, Report};
use crate::{
    agent::{Agent, OWNER, mint, mint_request},
    cluster::short_retries,
};

const NOT_PERMITTED: &str = "METHOD_NOT_PERMITTED";

pub(super) async fn run(scene: &Fixture, report: &mut Report) {
    let alice = scene.caller(scene.alice.identity());
    mint(&scene.patient(&scene.alice)).await.unwrap();
    report.refused(
        "an unknown key mints",
        "UNKNOWN_KEY",
        &mint(&scene.process()).await,
    );
    let nobody = scene.cluster.client(&[0], None, short_retries());
    report.refused(
        "somebody without a key mints",
        "NO_CERTIFICATE",
        &mint(&nobody).await,
    );
    let wider = v1::MintRequest {
        scopes: vec!["admin:write".to_owned()],
        ..mint_request()
    };
    report.refused(
        "an agent mints what was not granted",
        "NOT_GRANTED",
        &alice.mint(wider).await,
    );
    let bearer = v1::MintRequest {
        bearer: true,
        ..mint_request()
    };
    report.refused(
        "an agent mints a token that anybody can use",
        "BEARER_NOT_GRANTED",
        &alice.mint(bearer).await,
    );
    as_agent(scene, report, &alice).await;

    // A suspension applies at every node, including on open connections.
    for node in 0..3 {
        let client = scene
            .cluster
            .client(&[node], Some(scene.mallory.identity()), short_retries());
        let what = format!("a suspended agent mints at node {}", node + 1);
        report.refused(&what, "AGENT_SUSPENDED", &mint(&client).await);
    }
}

/// Tries operator-only methods as an agent.
async fn as_agent(scene: &Fixture, report: &mut Report, alice: &Client) {
    let meta = || meta("a test").unwrap();
    let mallory = v1::Subject {
        subject: Some(v1::subject::Subject::Agent(scene.mallory.id.clone())),
    };
    let request = v1::SuspendRequest {
        meta: meta(),
        subject: Some(mallory.clone()),
    };
    let answer = alice.suspend(request).await;
    report.refused("an agent suspends another", NOT_PERMITTED, &answer);
    let request = v1::ResumeRequest {
        meta: meta(),
        subject: Some(mallory),
        guarded: false,
    };
    let answer = alice.resume(request).await;
    report.refused("an agent resumes another", NOT_PERMITTED, &answer);
    let request = v1::RegisterRequest {
        meta: meta(),
        agent: Some(Agent::unregistered("new", OWNER).spec()),
    };
    let answer = alice.register(request).await;
    report.refused("an agent registers another", NOT_PERMITTED, &answer);
    let request = v1::PutPlatformRequest {
        meta: meta(),
        platform: Some(v1::Platform::default()),
    };
    let answer = alice.put_platform(request).await;
    report.refused(
        "an agent says which platforms are trusted",
        NOT_PERMITTED,
        &answer,
    );
    let request = v1::PutAudienceRequest {
        meta: meta(),
        settings: Some(v1::AudienceSettings::default()),
        change: None,
    };
    let answer = alice.put_audience(request).await;
    report.refused(
        "an agent chooses how tokens are signed",
        NOT_PERMITTED,
        &answer,
    );
    let answer = alice
        .list_principals(v1::ListPrincipalsRequest::default())
        .await;
    report.refused("an agent lists the operators", NOT_PERMITTED, &answer);
    let answer = alice.get_settings(v1::GetSettingsRequest::default()).await;
    report.refused("an agent reads the settings", NOT_PERMITTED, &answer);
}
