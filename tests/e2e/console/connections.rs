//! Connections and gateways in the console.

use chancery_client::v1::{self, budget_key::Subject};
use chancery_tests::{
    agent::OWNER,
    browser::{Browser, ENTER},
    cluster::Cluster,
    gateway::{Deployment, SECRET, read_to_end},
    until::until,
};

use super::{
    pages::follow_every_link,
    roles::add_operator,
    screenshot,
    served::{Console, press, rows, sees},
};

const ROLE: &str = "arn:aws:iam::123456789012:role/agents";

async fn put_monthly_budget(cluster: &Cluster, connection: &str, subject: Subject, calls: u64) {
    let request = v1::PutBudgetRequest {
        meta: None,
        key: Some(v1::BudgetKey {
            connection: connection.to_owned(),
            subject: Some(subject),
            unit: v1::BudgetUnit::Calls.into(),
            period: v1::BudgetPeriod::Month.into(),
        }),
        limit: calls,
        ..Default::default()
    };
    cluster.operator().put_budget(request).await.unwrap();
}

/// Adds a connection without a secret and two budgets, and finds them on each page that shows them.
async fn see_a_provider_and_budgets(deployment: &Deployment, browser: &Browser, agent: &str) {
    let add = format!(
        "connection add aws --preset aws --set role-arn={ROLE} --set region=eu-west-1 --until nodes"
    );
    deployment.succeed(&Vec::from_iter(add.split(' ')));
    let cluster = &deployment.cluster;
    put_monthly_budget(cluster, "aws", Subject::Agent(agent.to_owned()), 10_000).await;
    put_monthly_budget(cluster, "github", Subject::Owner(OWNER.to_owned()), 0).await;
    let own = "triage aws 10,000 calls/month 0 10,000 0 %";
    let shared = "owner payments github 0 calls/month 0 0 100 % exhausted Raise";

    press(browser, "Budgets");
    sees(browser, "10,000 calls/month").await;
    let mut listed = rows(browser, 6);
    listed.sort();
    assert_eq!(listed, [shared, own]);
    let _ = browser.value("document.querySelector('[name=agent]').focus()");
    browser.types(&format!("triage{ENTER}"));
    until("the budgets were filtered", || async {
        (rows(browser, 6) == [own]).then_some(())
    })
    .await;

    press(browser, "aws");
    let page = sees(browser, ROLE).await;
    for text in ["no stored secret", "provider “aws”", "10,000 calls/month"] {
        assert!(page.contains(text), "no `{text}` in {page}");
    }
    assert!(!page.contains("exhausted"), "{page}");
    press(browser, "triage");
    let page = sees(browser, "exhausted").await;
    assert!(page.contains("10,000 calls/month"), "{page}");
    press(browser, "Connections");
    sees(browser, "no stored secret").await;
    sees(browser, "releaser, triage").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium: make test-extended"]
async fn an_operator_sees_who_uses_a_connection_and_stops_an_agent_at_the_gateways() {
    if !Browser::is_installed() {
        return;
    }
    let mut deployment = Deployment::on(Cluster::of(1).await, 2, &[]).await;
    deployment
        .add_connection("github", SECRET, &["--preset", "github"])
        .await;
    let grants = ["connection:api ANY /", "connection:github GET /repos/acme/"];
    let triage = deployment.agent("triage", &grants).await;
    let shared = "connection:github GET,POST /repos/acme/app/";
    deployment.succeed(&["grant-set", "put", "app", "--grant", shared]);
    let register = "agent register releaser --owner payments --grant-set app";
    deployment.succeed(&Vec::from_iter(register.split(' ')));
    let github = deployment.caller(0, &triage, "github").await;
    let github = github.with_prefix("/github/api.github.com");
    for (path, status) in [
        ("/repos/acme/a", 200),
        ("/repos/acme/b", 200),
        ("/user", 403),
    ] {
        assert_eq!(github.get(path).await.status, status);
    }
    deployment.gateways[1].stop().await;
    let console = Console::start(&deployment.cluster.path(), "profile");
    let browser = Browser::start();
    browser.open(&console.link);
    sees(&browser, "No findings").await;

    press(&browser, "Connections");
    let expected = "github api.github.com, uploads.github.com authorization: Bearer SECRET \
                    github.com Basic authentication as x-access-token \
                    raw.githubusercontent.com authorization: Bearer SECRET releaser, triage 3 1";
    until("the connection had its agents and calls", || async {
        (rows(&browser, 5).last()? == expected).then_some(())
    })
    .await;
    let page = sees(&browser, "unreachable").await;
    let ready = format!("g1\t{}\tready", deployment.gateways[0].address);
    for text in [&ready, "by root"] {
        assert!(page.contains(text), "no `{text}` in {page}");
    }
    assert!(!page.contains(SECRET), "{page}");
    screenshot(&browser, "console-connections.png");
    see_a_provider_and_budgets(&deployment, &browser, &triage.id).await;
    follow_every_link(&browser, &console);

    let caller = deployment.caller(0, &triage, "api").await;
    let stream = caller.open("/sse?label=triage").await;
    press(&browser, "triage");
    sees(&browser, "GET /repos/acme/").await;
    press(&browser, "Suspend");
    sees(&browser, "tokens are permanently revoked").await;
    browser.types(&format!("a test{ENTER}"));
    sees(&browser, "no gateway forwards its traffic").await;
    assert!(read_to_end(stream).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium: make test-extended"]
async fn an_approver_sees_where_a_secret_goes_and_what_a_grant_allows() {
    if !Browser::is_installed() {
        return;
    }
    let deployment = Deployment::start(&[]).await;
    for name in ["carol", "dave"] {
        let roles = ["--role", "admin", "--role", "registrar"];
        add_operator(&deployment.cluster, name, &roles);
    }
    let run = |command: &str| deployment.run(&Vec::from_iter(command.split(' ')));
    let home = deployment.cluster.path();
    std::fs::write(home.join("key.txt"), SECRET).unwrap();
    for command in [
        "owner add research",
        "budget set --owner research api 100 calls/day",
        "gateway init second",
        "settings set --second-person true --sensitive connection:api",
    ] {
        assert!(run(command).status.success(), "{command}");
    }
    let grant = "connection:api GET /repos/acme/";
    for sent in [
        run("connection add search --host other.test --query key --secret-file key.txt"),
        run("gateway add second --public-key second/identity.pub --address 127.0.0.1:1"),
        deployment.run(&["grant-set", "put", "readers", "--grant", grant]),
        run("budget set --owner research api 500 calls/day"),
    ] {
        assert_eq!(sent.status.code(), Some(3), "{sent:?}");
    }
    let pending = deployment.json(&["approve"]);
    let console = Console::start(&home, "carol");
    let browser = Browser::start();
    browser.open(&console.link);
    sees(&browser, "4 changes are waiting for approval").await;
    press(&browser, "Approvals");
    let page = sees(&browser, "put connection").await;
    let raised = "higher budget\n500 calls/day";
    for text in ["other.test", "127.0.0.1:1", "GET /repos/acme/", raised] {
        assert!(page.contains(text), "no `{text}` in {page}");
    }
    press(
        &browser,
        &format!("Approve change {}", pending[0]["number"]),
    );
    sees(&browser, "Reason, for the audit log").await;
    let _ = browser.value("document.getElementById('reason').focus()");
    browser.types(&format!("checked{ENTER}"));
    sees(&browser, "is approved").await;
    press(&browser, "Connections");
    sees(&browser, "?key=SECRET").await;
}
