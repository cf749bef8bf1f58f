//! Two-person approval in the console, and what an operator of a team sees.

use chancery_tests::{
    agent::Agent,
    browser::{Browser, ENTER},
    chancery::{json, run},
    cluster::Cluster,
};

use super::{
    pages::follow_every_link,
    screenshot,
    served::{Console, cli, press, sees, text},
};

/// Adds an operator whose profile has the operator's name.
pub fn add_operator(cluster: &Cluster, name: &str, options: &[&str]) {
    cli(cluster, "profile", &["operator", "key", name]);
    let key = format!("{name}/identity.pub");
    let add = ["operator", "add", name, "--public-key", &key];
    cli(cluster, "profile", &[&add[..], options].concat());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium: make test-extended"]
async fn a_second_operator_sees_the_access_that_a_change_grants_and_approves_it() {
    if !Browser::is_installed() {
        return;
    }
    let cluster = Cluster::of(1).await;
    let billing = Agent::register(&cluster, "billing").await;
    for name in ["carol", "dave"] {
        add_operator(&cluster, name, &["--role", "admin", "--role", "registrar"]);
    }
    let settings = "settings set --second-person true --sensitive https://pay.example/*";
    cli(&cluster, "profile", &Vec::from_iter(settings.split(' ')));
    let grant = "https://pay.example/v1 pay:send tool=pay.send(amount<=50)";
    for (agent, profile) in [("payer", "profile"), ("refunder", "carol")] {
        let register = ["agent", "register", agent, "--owner", "payments"];
        let options = [
            "--grant",
            grant,
            "--reason",
            "pays suppliers",
            "--profile",
            profile,
        ];
        let sent = run(&cluster.path(), &[&register[..], &options].concat());
        assert_eq!(sent.status.code(), Some(3), "{sent:?}");
    }
    let pending = json(&cluster.path(), &["approve", "--profile", "profile"]);
    let (others, own) = (&pending[0]["number"], &pending[1]["number"]);
    let console = Console::start(&cluster.path(), "carol");
    let browser = Browser::start();
    browser.open(&console.link);
    sees(&browser, "2 changes are waiting for approval").await;
    follow_every_link(&browser, &console);

    press(&browser, "Approvals");
    let page = sees(&browser, "You sent this change, so another operator").await;
    for text in ["sensitive", &format!("grant='{grant}'")] {
        assert!(page.contains(text), "no `{text}` in {page}");
    }
    let approvable = "document.querySelectorAll('[href*=\"action=approve\"]').length";
    assert_eq!(browser.value(approvable), 1);
    screenshot(&browser, "console-approvals.png");
    for (action, outcome) in [
        (format!("Approve change {others}"), "is approved"),
        (format!("Decline change {own}"), "is declined"),
    ] {
        press(&browser, &action);
        let page = sees(&browser, "Reason, for the audit log").await;
        assert!(page.contains("pay.send(amount<=50)"), "{page}");
        let _ = browser.value("document.getElementById('reason').focus()");
        browser.types(&format!("checked{ENTER}"));
        sees(&browser, outcome).await;
        browser.open(&console.page("/approvals"));
    }
    sees(&browser, "No changes are waiting").await;
    browser.open(&console.page("/agents"));
    let page = text(&browser);
    assert!(
        page.contains("payer") && !page.contains("refunder"),
        "{page}"
    );
    browser.open(&console.page(&format!("/order?action=approve&pending={own}")));
    sees(&browser, "This change is not pending.").await;

    // A grant that is added in the console waits too.
    let allow = "action=allow&grant=https://pay.example/v1+pay:read";
    browser.open(&console.page(&format!("/order?{allow}&agent={}", billing.id)));
    browser.types(&format!("refused{ENTER}"));
    sees(&browser, "another operator must approve this").await;
    press(&browser, "Approvals");
    sees(&browser, "grant='https://pay.example/v1 pay:read'").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium: make test-extended"]
async fn the_console_explains_the_role_and_team_limits_of_a_responder() {
    if !Browser::is_installed() {
        return;
    }
    const OUTSIDE: &str = "Your responder role is limited to the agents of support";
    let cluster = Cluster::of(1).await;
    let other = Agent::register(&cluster, "billing").await.id;
    let own = Agent::register_for(&cluster, "helpdesk", "support")
        .await
        .id;
    add_operator(
        &cluster,
        "ann",
        &["--role", "responder", "--owner", "support"],
    );
    let slow = ["slow", "billing", "--tokens", "10", "--reason", "too fast"];
    cli(&cluster, "profile", &slow);
    let console = Console::start(&cluster.path(), "ann");
    let browser = Browser::start();
    browser.open(&console.link);
    sees(&browser, "You are ann (responder)").await;
    for (path, told, buttons) in [
        ("/", OUTSIDE, 0),
        (&format!("/agent?id={other}"), OUTSIDE, 0),
        (&format!("/order?action=suspend&agent={other}"), OUTSIDE, 0),
        (&format!("/agent?id={own}"), "Suspend", 2),
        (
            &format!("/order?action=allow&agent={own}&grant=mail+send"),
            "You need the registrar role",
            0,
        ),
        (
            "/order?action=raise&budget=owner:support+*+usd/day",
            "You need the registrar role",
            0,
        ),
        (
            "/audit",
            "You need the auditor role to read the audit log.",
            0,
        ),
        ("/services", "admin or auditor role to list services.", 0),
        ("/people", "admin or auditor role to list operators.", 0),
        (
            "/order?action=approve&pending=1",
            "or admin role to do this.",
            0,
        ),
    ] {
        browser.open(&console.page(path));
        let page = text(&browser);
        assert!(page.contains(told), "no `{told}` in {page}");
        let shown = "document.querySelectorAll('main button, main .button').length";
        assert_eq!(browser.value(shown), buttons, "{path}");
    }
    follow_every_link(&browser, &console);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium: make test-extended"]
async fn resume_refuses_to_lift_a_colleagues_suspension_along_with_your_own() {
    if !Browser::is_installed() {
        return;
    }
    let cluster = Cluster::of(1).await;
    add_operator(&cluster, "ann", &["--role", "responder"]);
    let console = Console::start(&cluster.path(), "profile");
    let browser = Browser::start();
    browser.open(&console.link);
    sees(&browser, "You are root").await;
    for (agent, operators, outcome) in [
        ("own", &["profile"][..], "own can get tokens again"),
        ("shared", &["profile", "ann"], "suspension by operator:ann"),
    ] {
        let id = Agent::register(&cluster, agent).await.id;
        for operator in operators {
            cli(
                &cluster,
                operator,
                &["suspend", "agent", agent, "--reason", "a test"],
            );
        }
        browser.open(&console.page(&format!("/order?action=resume&agent={id}")));
        let _ = browser.value("document.getElementById('reason').focus()");
        browser.types(&format!("done{ENTER}"));
        sees(&browser, outcome).await;
    }
}
