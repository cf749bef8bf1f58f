//! The top of an agent's page: changes, refusals, runs and spending.

use chancery_client::v1::{self, CallOutcome, call_service_client::CallServiceClient};
use chancery_tests::{agent::Agent, browser::Browser, calls::now_ms, cluster::Cluster};

use super::{
    pages::follow_every_link,
    served::{Console, press, sees},
    traffic::id,
};

fn call(operation: &str, repo: &str, is_change: bool) -> v1::DetailedCall {
    let (mut resource, mut named, mut details) = (
        v1::CallResource::default(),
        v1::CallOperation::default(),
        v1::CallDetails::default(),
    );
    (resource.name, resource.value) = ("repo".to_owned(), repo.to_owned());
    (named.name, named.resources) = (operation.to_owned(), vec![resource]);
    (details.operations, details.is_change, details.status) = (vec![named], is_change, 200);
    v1::DetailedCall {
        time_ms: now_ms(),
        count: 1,
        method: "POST".to_owned(),
        outcome: CallOutcome::Accepted.into(),
        details: Some(details),
        ..v1::DetailedCall::default()
    }
}

async fn record(cluster: &Cluster, run: u64, calls: Vec<v1::DetailedCall>) {
    let token = v1::CallToken {
        audience: "connection:github".to_owned(),
        token_id: format!("run{run}"),
        subject: id("coder"),
        actors: Vec::new(),
        instance: run,
    };
    let mut request = v1::RecordCallsRequest::default();
    (request.process, request.sequence, request.time_ms) = (run, 1, now_ms());
    request.tokens = vec![v1::DetailedCalls {
        token: Some(token),
        calls,
    }];
    CallServiceClient::new(cluster.operator().channel().unwrap())
        .record_calls(request)
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium: make test-extended"]
async fn an_agents_page_leads_with_changes_and_cost_and_folds_reads_away() {
    if !Browser::is_installed() {
        return;
    }
    let cluster = Cluster::of(1).await;
    Agent::register(&cluster, "coder").await;
    let mut generate = call("generate", "none", false);
    generate
        .details
        .as_mut()
        .unwrap()
        .usage
        .get_or_insert_default()
        .cost_nanodollars = Some(1_250_000_000);
    record(
        &cluster,
        1,
        vec![
            call("pulls.merge", "acme/other", true),
            call("issues.read", "<img/src=x>", false),
            generate,
        ],
    )
    .await;
    let console = Console::start(&cluster.path(), "profile");
    let browser = Browser::start();
    browser.open(&console.link);
    let page = sees(&browser, "pulls.merge(repo=acme/other)").await;
    assert!(!page.contains("issues.read"), "{page}");
    press(&browser, "coder");
    sees(&browser, "Spent in 30 days\n$1.25").await;
    let page = sees(&browser, "pulls.merge(repo=acme/other)").await;
    for hidden in ["issues.read", "Refusals", "Findings", "None.", "Tokens"] {
        assert!(!page.contains(hidden), "`{hidden}` in {page}");
    }

    // The reads stay unfolded when the page refreshes.
    press(&browser, "Reads and model calls");
    let refused = v1::DetailedCall {
        outcome: CallOutcome::Refused.into(),
        reason: "BUDGET_EXHAUSTED".to_owned(),
        ..call("generate", "none", false)
    };
    let mut failed = call("issues.create", "acme/app", true);
    failed.details.as_mut().unwrap().status = 422;
    record(&cluster, 2, vec![refused, failed]).await;
    sees(&browser, "Changes\n1 and 1 tried").await;
    let page = sees(&browser, "budget exhausted").await;
    assert!(page.contains("issues.read(repo=<img/src=x>)"), "{page}");

    press(&browser, "Run 2");
    let page = sees(&browser, "Only the machine that started a run").await;
    assert!(!page.contains("pulls.merge"), "{page}");
    follow_every_link(&browser, &console);
}
