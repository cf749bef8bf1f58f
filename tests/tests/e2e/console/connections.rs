//! Connections and gateways in the console.

use chancery_tests::{
    browser::{Browser, ENTER},
    cluster::Cluster,
    gateway::{Deployment, SECRET, read_to_end},
    until::until,
};

use super::{
    pages::follow_every_link,
    picture,
    roles::add_operator,
    served::{Console, press, rows, sees},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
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
                    github.com Basic authentication as x-access-token releaser, triage 3 1";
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
    picture(&browser, "console-connections.png");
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
    ] {
        assert_eq!(sent.status.code(), Some(3), "{sent:?}");
    }
    let pending = deployment.json(&["approve"]);
    let console = Console::start(&home, "carol");
    let browser = Browser::start();
    browser.open(&console.link);
    sees(&browser, "3 changes are waiting for approval").await;
    press(&browser, "Approvals");
    let page = sees(&browser, "put connection").await;
    for text in ["other.test", "127.0.0.1:1", "GET /repos/acme/"] {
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
