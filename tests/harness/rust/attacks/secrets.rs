//! Attacks with stolen enrolment secrets, and attempts to enrol one process as several instances.

use chancery_client::{Client, Enrolment, Error, Identity, meta, v1};
use chancery_credential::SecretHash;
use futures::future::join_all;
use v1::subject::Subject;

use super::{Fixture, Report};
use crate::{
    agent::mint,
    chancery::json,
    enrolment::{keyless_agent, secret, try_secret},
    stop::suspend,
    until::until,
};

pub(super) async fn run(scene: &Fixture, report: &mut Report) {
    let cluster = &scene.cluster;
    let worker = keyless_agent(cluster, "worker").await;
    let used = secret(cluster, &worker).await;
    let process = scene.process();
    let instance = process.enrol(&used, "").await.unwrap();
    mint(&process).await.unwrap();

    let answer = scene.process().enrol(&used, "").await;
    report.refused(
        "a used secret enrols another process",
        "ENROLMENT_UNKNOWN",
        &answer,
    );
    for node in 0..3 {
        let thief = cluster.client(
            &[node],
            Some(Identity::generate().unwrap()),
            crate::cluster::short_retries(),
        );
        let answer = thief.enrol(&used, "").await;
        let what = format!("a used secret enrols at node {}", node + 1);
        report.refused(&what, "ENROLMENT_UNKNOWN", &answer);
    }

    let raced = secret(cluster, &worker).await;
    let thieves = (0..3).map(|_| {
        let (thief, raced) = (scene.process(), raced.clone());
        async move { thief.enrol(&raced, "").await.is_ok() }
    });
    let enrolled = join_all(thieves)
        .await
        .into_iter()
        .filter(|succeeded| *succeeded)
        .count();
    report.holds(
        "three processes enrol at once with one secret",
        enrolled == 1,
        &|| format!("{enrolled} did"),
    );

    let guessed = Enrolment::draw(worker.clone(), Vec::new(), cluster.root()).unwrap();
    let answer = scene.process().enrol(&guessed, "").await;
    report.refused("a guessed secret enrols", "ENROLMENT_UNKNOWN", &answer);

    // The agent name in the file is informational; the secret alone determines the agent.
    let mut renamed = secret(cluster, &worker).await;
    renamed.agent.clone_from(&scene.alice.id);
    let enrolled = scene.process().enrol(&renamed, "").await.unwrap();
    report.holds(
        "a secret enrols for the agent that somebody wrote into its file",
        enrolled.agent == worker,
        &|| format!("it is an instance of {}", enrolled.agent),
    );

    for (what, caller) in [
        (
            "an agent makes a secret for itself",
            scene.caller(scene.mallory.identity()),
        ),
        ("an instance makes a secret for its agent", process.clone()),
    ] {
        let answer = try_secret(cluster, &caller, &worker).await;
        report.refused(what, "METHOD_NOT_PERMITTED", &answer);
    }

    let other = keyless_agent(cluster, "other").await;
    let for_other = secret(cluster, &other).await;
    let answer = process.enrol(&for_other, "").await;
    report.refused(
        "an instance becomes one of another agent, too",
        "KEY_IN_USE",
        &answer,
    );
    let answer = scene
        .caller(scene.mallory.identity())
        .enrol(&for_other, "")
        .await;
    report.refused(
        "a registered agent becomes an instance of another",
        "KEY_IN_USE",
        &answer,
    );
    let operator = scene.caller(cluster.operator_identity());
    let answer = operator.enrol(&for_other, "").await;
    report.refused(
        "an operator's key becomes an instance",
        "KEY_IN_USE",
        &answer,
    );

    let stranger = scene.caller(scene.mallory.identity());
    let answer = stranger.end_instance(instance.number, "").await;
    report.refused(
        "an agent ends the instance of another",
        "NOT_YOUR_INSTANCE",
        &answer,
    );

    copied_key(scene, report, &worker).await;
    key_of_one_run(scene, report, &worker).await;

    let late = secret(cluster, &worker).await;
    suspend(&cluster.operator(), Subject::Agent(worker.clone())).await;
    let answer = scene.process().enrol(&late, "").await;
    report.refused(
        "a suspended agent gets another instance",
        "ACTOR_SUSPENDED",
        &answer,
    );
    report.refused(
        "an instance of a suspended agent mints",
        "AGENT_SUSPENDED",
        &mint(&process).await,
    );

    let gone = secret(cluster, &other).await;
    scene.operate(&["agent", "remove", &other, "--reason", "a test"]);
    let answer = scene.process().enrol(&gone, "").await;
    report.refused(
        "a removed agent gets an instance",
        "ENROLMENT_UNKNOWN",
        &answer,
    );
}

/// An attacker uses a stolen exclusive key, which is reserved for one run of a program.
async fn key_of_one_run(scene: &Fixture, report: &mut Report, agent: &str) {
    let key = Identity::generate().unwrap();
    let again =
        || Identity::from_pem(&key.private_key_pem(), Some(&key.certificate_pem())).unwrap();
    let program = scene.caller(again().of_run("a1b2"));
    let enrolled = secret(&scene.cluster, agent).await;
    let instance = program.enrol(&enrolled, "").await.unwrap();
    let request = v1::BeginRunRequest {
        meta: meta("a test").unwrap(),
        number: 31,
        exclusive_sha256: SecretHash::of_secret("a1b2").as_bytes().to_vec(),
        ..v1::BeginRunRequest::default()
    };
    program.begin_run(&request).await.unwrap();
    mint(&program).await.unwrap();
    report.refused(
        "a thief mints with the key of a program that runs",
        "KEY_COPIED",
        &mint(&scene.caller(again())).await,
    );
    let stopped = until("the copied key was worth nothing", || async {
        mint(&program).await.err()
    });
    report.refused(
        "a key of which there is a copy goes on",
        "INSTANCE_SUSPENDED",
        &Err::<(), _>(stopped.await),
    );
    let number = instance.number.to_string();
    scene.operate(&["resume", "instance", &number, "--reason", "a test"]);
    let goes_on = until("the program went on", || async {
        mint(&program).await.ok()
    });
    goes_on.await;
    report.refused(
        "a thief tries again when the program was allowed to go on",
        "KEY_COPIED",
        &mint(&scene.caller(again())).await,
    );
    let history = json(&scene.cluster.path(), &["history", "--profile", "profile"]).to_string();
    let found = "the instance's key was copied: one process used it from 127.0.0.1, and another from 127.0.0.1";
    report.holds(
        "nobody is told who has a copy of a key",
        history.contains(found) && history.contains(&number),
        &|| history.clone(),
    );
}

async fn begin_run(client: &Client, previous: u64, number: u64) -> Result<(), Error> {
    let request = v1::BeginRunRequest {
        meta: meta("a test")?,
        former: previous,
        number,
        ..v1::BeginRunRequest::default()
    };
    client.begin_run(&request).await
}

/// An attacker uses a copy of the directory in which a program stores its key.
async fn copied_key(scene: &Fixture, report: &mut Report, agent: &str) {
    let program = scene.process();
    let enrolled = secret(&scene.cluster, agent).await;
    program.enrol(&enrolled, "").await.unwrap();
    begin_run(&program, 0, 11).await.unwrap();
    let thief = program.clone();
    begin_run(&thief, 11, 21).await.unwrap();
    report.refused(
        "two programs go on with one key",
        "KEY_COPIED",
        &begin_run(&program, 11, 12).await,
    );
    report.refused(
        "a thief mints with a copied key that was found",
        "INSTANCE_SUSPENDED",
        &mint(&thief).await,
    );
}
