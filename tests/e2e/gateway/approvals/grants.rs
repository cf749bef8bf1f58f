//! Commands that read and write grants keep `approval=required`, and explain it.

use chancery_tests::gateway::SECRET;

use super::*;

const MERGE: &str = "connection:github tool=pulls.merge(repo=acme/app) approval=required";

fn printed(d: &Deployment, arguments: &[&str]) -> String {
    let output = d.run(arguments);
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(
        !text.contains('\u{1d}') && !text.contains("u001d") && !text.contains("approval>="),
        "{text}"
    );
    text
}

#[track_caller]
fn assert_prints(d: &Deployment, arguments: &[&str], expected: &str) {
    let text = printed(d, arguments);
    assert!(text.contains(expected), "{arguments:?}: {text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_show_the_option_and_warn_if_it_has_no_effect() {
    let d = Deployment::start(&[]).await;
    d.add_connection("github", SECRET, &["--preset=github"])
        .await;
    d.add_connection(
        "shop",
        SECRET,
        &["--preset=mcp", "--url=https://mcp.test/mcp"],
    )
    .await;
    let tool = "connection:shop tool=refund(amount<=100) approval=required";
    let bundle = "connection:github tool=@triage(repo=acme/docs) approval=required";
    d.agent("coder", &[MERGE, REFUNDS, tool, bundle]).await;
    let shown = printed(&d, &["agent", "show", "coder"]);
    assert_eq!(shown.matches("approval=required").count(), 4, "{shown}");
    assert_prints(&d, &["history", "--output=json"], "approval=required");

    for question in [
        ["connection:github", "tool=pulls.merge(repo=acme/app)"],
        ["connection:github", "tool=issues.create(repo=acme/docs)"],
        ["connection:api", "POST /refunds/7"],
        ["connection:shop", "tool=refund(amount<=5)"],
    ] {
        let command = [&["agent", "can", "coder"][..], &question].concat();
        assert!(!d.run(&command).status.success());
        assert_prints(&d, &command, "needs approval");
    }
    assert_prints(
        &d,
        &[
            "agent",
            "can",
            "coder",
            "connection:shop",
            "tool=refund(amount<=500)",
        ],
        "no grant",
    );

    let warning = "without approval, because grants only add access";
    for (grant, is_warned) in [
        ("connection:shop tool=refund(amount<=5)", true),
        ("connection:github GET /repos/", false),
        ("connection:github tool=pulls.*(repo=acme/app)", true),
        ("connection:api POST /", true),
    ] {
        let text = printed(&d, &["allow", "coder", grant]);
        assert_eq!(text.contains(warning), is_warned, "{text}");
    }
    assert_prints(
        &d,
        &[
            "allow",
            "coder",
            "connection:shop tool=erase(approval=required)",
        ],
        "no call is held",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn apply_keeps_the_option_and_diff_shows_its_removal() {
    let d = Deployment::start(&[]).await;
    let write = |grant: &str| {
        let text = format!("[grant-set.refunds]\ngrants = [\"{grant}\"]\n");
        std::fs::write(d.cluster.path().join("policy.toml"), text).unwrap();
    };
    write(REFUNDS);
    d.succeed(&["apply", "-f", "policy.toml"]);
    assert_prints(&d, &["grant-set", "show", "refunds"], "approval=required");
    assert!(!printed(&d, &["diff", "-f", "policy.toml"]).contains("/refunds/"));
    write("connection:api POST /refunds/");
    assert_prints(&d, &["diff", "-f", "policy.toml"], REFUNDS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn review_proposes_a_narrower_grant_that_still_needs_approval() {
    let d = Deployment::start(NO_WAIT).await;
    let clerk = d
        .agent(
            "clerk",
            &["connection:api ANY /refunds/ DELETE /orders/ approval=required"],
        )
        .await;
    let caller = d.caller(0, &clerk, "api").await;
    let approver = chancery_tests::gateway::Approver::of(&d);
    approver
        .approve(request_approval(&caller, "/refunds/7", "5").await)
        .await;
    post(&caller, "/refunds/7", "5").await.assert_ok();
    lifecycle::record_with(&d, "200").await;
    assert_prints(
        &d,
        &["review", "--agent=clerk", "--propose"],
        "connection:api POST https://api.test/refunds/ approval=required",
    );
}
