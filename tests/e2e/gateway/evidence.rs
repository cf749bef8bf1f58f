//! What is derived from the call log: a run's summary, `review --propose` and the replay of `diff`.

use std::fs;

use chancery_client::{Client, v1};
use chancery_tests::{
    gateway::{Deployment, Program, SECRET},
    until::until,
};
use serde_json::{Value, json};

const COMMENT: &str = "curl -s https://api.github.com/repos/acme/app/issues/1/comments --json {}";
const MERGE: &str = "curl -s -X PUT https://api.github.com/repos/acme/app/pulls/2/merge";

async fn deploy(grants: &[&str]) -> Deployment {
    let deployment = Deployment::start(&[]).await;
    deployment
        .add_connection("github", SECRET, &["--preset", "github"])
        .await;
    deployment.agent("a", grants).await;
    deployment
}

/// Runs a script as the agent `a`, and returns the standard error of `agent run`.
fn run(deployment: &Deployment, script: &str) -> String {
    let output = deployment.run(&[
        "agent",
        "run",
        "a",
        "--summary",
        "always",
        "--",
        "sh",
        "-c",
        script,
    ]);
    String::from_utf8(output.stderr).unwrap()
}

async fn until_recorded(deployment: &Deployment, count: usize) {
    until("the calls were recorded", || async {
        (deployment.json(&["calls", "a", "--each"]).as_array()?.len() >= count).then_some(())
    })
    .await;
}

fn affected(deployment: &Deployment, file: &str) -> Value {
    fs::write(deployment.cluster.path().join("a.toml"), file).unwrap();
    let changes = deployment.json(&["diff", "-f", "a.toml"]);
    let calls = changes[0]["affected_calls"]
        .as_array()
        .into_iter()
        .flatten();
    calls.map(|it| json!([it["verdict"], it["call"]])).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_summary_has_the_changes_and_refusals_of_its_own_run() {
    let deployment = deploy(&["connection:github tool=issues.*"]).await;
    run(&deployment, COMMENT);
    let errors = until("a summary was complete", || async {
        Some(run(&deployment, &format!("{COMMENT}; {MERGE}")))
            .filter(|it| !it.contains("incomplete"))
    })
    .await;
    for line in [
        "of a: 2 calls\n",
        "Changed  github issues.comment(repo=acme/app)\n",
        "Refused  github pulls.merge(repo=acme/app): CALL_NOT_GRANTED",
    ] {
        assert!(errors.contains(line), "{errors}");
    }
    assert!(run(&deployment, "true").contains("No call reached a gateway"));
    let piped = deployment.agent_run("a", &["true"]).output().unwrap();
    assert!(!String::from_utf8(piped.stderr).unwrap().contains("No call"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_instance_finds_only_its_own_calls() {
    let deployment = deploy(&["connection:github ANY /"]).await;
    run(&deployment, MERGE);
    let program = Program::of_agent(&deployment, "a");
    program
        .connect("api.github.com")
        .await
        .get("/user")
        .await
        .assert_ok();
    until_recorded(&deployment, 2).await;
    let client = Client::from_profile(&program.environment["CHANCERY_PROFILE"]).unwrap();
    let who = client.who_am_i(v1::WhoAmIRequest {}).await.unwrap();
    let request = |principal: &str| {
        let mut request = v1::SearchCallsRequest::default();
        request.query.get_or_insert_default().principal = principal.to_owned();
        request
    };
    let own = client
        .search_calls(request(who.principal.trim_start_matches("agent:")))
        .await
        .unwrap();
    assert_eq!(
        Vec::from_iter(own.records.into_iter().map(|it| it.calls.unwrap().method)),
        ["GET"]
    );
    let all = client.search_calls(request("")).await;
    assert_eq!(all.unwrap_err().reason(), Some("OTHER_AGENT"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proposal_keeps_what_was_called_and_the_token_files_that_were_opened() {
    let deployment = deploy(&["connection:github ANY /", "mail send", "payroll write"]).await;
    let review = ["review", "--agent", "a", "--propose"];
    let comment = "connection:github tool=issues.comment(repo=acme/app)";
    until("only the grants in use were proposed", || async {
        run(
            &deployment,
            &format!("cat $CHANCERY_TOKENS/mail >/dev/null; {COMMENT}"),
        );
        (deployment.json(&review)[0]["proposed"] == json!([comment, "mail send"])).then_some(())
    })
    .await;
    let proposal = String::from_utf8(deployment.run(&review).stdout).unwrap();
    assert_eq!(
        affected(&deployment, &proposal.replace("acme/app", "acme/other")),
        json!([["refused", "issues.comment(repo=acme/app)"]])
    );
    assert_eq!(affected(&deployment, &proposal), json!([]));
    deployment.succeed(&["apply", "-f", "a.toml"]);
    assert!(!run(&deployment, COMMENT).contains("refused"));
    assert!(run(&deployment, MERGE).contains("CALL_NOT_GRANTED"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diff_replays_the_calls_of_a_grant_sets_agents() {
    let deployment = deploy(&["mail send"]).await;
    deployment.succeed(&[
        "grant-set",
        "put",
        "all",
        "--grant",
        "connection:github ANY /",
    ]);
    deployment.succeed(&["agent", "update", "a", "--grant-set", "all"]);
    run(&deployment, MERGE);
    until_recorded(&deployment, 1).await;
    for (rule, verdict) in [("GET /", "refused"), ("PUT /repos/acme/", "cannot tell")] {
        let file = format!("grant-set.all.grants = ['connection:github {rule}']");
        assert_eq!(
            affected(&deployment, &file),
            json!([[verdict, "pulls.merge(repo=acme/app)"]])
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disallow_undoes_one_allow() {
    let deployment = deploy(&["connection:github tool=pulls.merge"]).await;
    let bundle = "connection:github tool=@triage(repo=Acme/App)";
    deployment.succeed(&["allow", "a", bundle]);
    assert!(!run(&deployment, COMMENT).contains("refused"));
    deployment.succeed(&["disallow", "a", bundle]);
    assert!(run(&deployment, COMMENT).contains("CALL_NOT_GRANTED"));
    assert!(!run(&deployment, MERGE).contains("refused"));
    assert_eq!(
        deployment.run(&["disallow", "a", bundle]).status.code(),
        Some(2)
    );
}
