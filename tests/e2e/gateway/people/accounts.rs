//! Tests that a person is identified by their account at the identity provider, even if their user
//! name changes.
//!
//! Also tests that an agent cannot approve its own calls with a stolen key. If a run could have
//! read an approver's private key, approvals made with that key are refused.

use chancery_tests::{cluster::Cluster, gateway::text_body};

use super::*;

impl Company {
    /// Sets up a company that names each person by their user name at the identity provider. The
    /// agent `coder` may send `DELETE` requests, but only with approval.
    async fn with_user_names(d: Deployment) -> Self {
        let c = Self::on(d, 600).await;
        c.set_pattern("{preferred_username}", "agent=coder");
        let grant = "connection:api DELETE / bearer approval=required";
        c.d.succeed(&["allow", "coder", grant]);
        c
    }

    fn rename(&self, user: &str, name: &str) {
        (self.provider.accounts().names).insert(user.to_owned(), name.to_owned());
    }

    /// Makes a call from `run` that is held for approval, and returns the held call's number.
    async fn held_call(&self, run: &Program, path: &str) -> u64 {
        let caller = run.connect(HOST).await;
        let request = caller.request("DELETE", path).body(text_body("")).unwrap();
        caller
            .fetch(request)
            .await
            .assert_refused(403, "CALL_NEEDS_APPROVAL");
        let held = self.d.json(&["held"]);
        held.as_array().unwrap().last().unwrap()["number"]
            .as_u64()
            .unwrap()
    }
}

async fn company() -> Company {
    Company::with_user_names(Deployment::start(&["--approval-wait=0s"]).await).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renamed_person_keeps_their_runs_and_reusing_their_old_name_needs_a_rebind() {
    let c = company().await;
    let mut run = c.log_in_and_run("ann");
    c.rename("ann", "smith");
    assert!(c.log_in("ann").contains("people/ann"));
    assert_eq!(
        c.json("ann", "agent instances").as_array().unwrap().len(),
        1
    );
    c.admin("suspend person smith --reason test");
    assert_ends(&mut run, "suspended").await;
    c.rename("ann", "third");
    assert!(!c.try_login("ann", "").0);
    c.admin("resume person ann --reason test");

    c.rename("new", "ann");
    let (succeeded, printed) = c.try_login("new", "");
    assert!(
        !succeeded && printed.contains("platform rebind"),
        "{printed}"
    );
    assert!(c.provider.accounts().sessions.last().unwrap().has_ended);
    c.admin("platform rebind company --person ann");
    assert!(c.log_in("new").contains("people/ann"));
    assert!(c.log_in("ann").contains("people/third"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_exchange_identifies_a_person_by_account_as_login_does() {
    let c = company().await;
    c.d.agent("desk", &["connection:api GET /"]).await;
    c.set_pattern("{preferred_username}", "agent=desk");
    let exchange = |user| {
        c.write("id.jwt", &c.provider.id_token(user));
        let mut command = c.command(
            "agents/desk",
            "token exchange id.jwt --audience connection:api",
        );
        text(&command.output().unwrap())
    };
    let subject = |printed: String| {
        let token = chancery_credential::UnverifiedToken::parse(printed.lines().next()?).ok()?;
        Some(token.claims().sub.to_string())
    };
    let first = subject(exchange("ann")).unwrap();
    // The node links the user name to Ann's account in the background. `platform rebind` fails
    // until that link exists, so retry the command as a way to wait.
    let rebind = || {
        c.command("profile", "platform rebind company --person ann")
            .output()
    };
    until("the name was bound", async || {
        rebind().unwrap().status.success().then_some(())
    })
    .await;
    c.log_in("ann");
    c.rename("ann", "smith");
    assert_eq!(subject(exchange("ann")), Some(first));
    c.rename("new", "ann");
    assert!(exchange("new").contains("another account"));
    c.admin("suspend person ann --reason test");
    c.rename("ann", "third");
    assert_eq!(subject(exchange("ann")), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_enrolled_runs_call_cannot_be_approved_with_an_operator_key_that_the_run_can_read() {
    let c = company().await;
    c.admin("operator key anna");
    c.admin("operator add anna --role responder --public-key anna/identity.pub");
    c.admin("agent secret coder --out secret");
    drop(c.run_with("profile", "--secret secret --dir saved"));
    // Restart the saved instance with Anna's profile in place of the enrolment secret. The run is
    // not isolated, so it can read the key with which Anna approves calls.
    let run = c.run_with("anna", "--dir saved");
    let number = c.held_call(&run, "/a").await;
    c.assert_fails(
        "anna",
        &format!("held approve {number}"),
        "without isolation",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_cannot_approve_calls_after_an_operators_unisolated_run_could_read_its_key() {
    let c = company().await;
    c.log_in("ann");
    let _operators_run = c.run("profile");
    let project = c.d.cluster.path().join("project");
    fs::create_dir(&project).unwrap();
    let script = Program::script(&format!("curl -so /dev/null -X DELETE https://{HOST}/a"));
    let mut command = c.command("ann", "agent run coder --isolate -- sh -c");
    let _isolated_run = Program::start(command.arg(script).current_dir(project));
    let number = &c.d.json(&["held"])[0]["number"];
    c.assert_fails(
        "ann",
        &format!("held approve {number}"),
        "could read its key",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disabled_person_approves_nothing() {
    let c = company().await;
    c.admin("settings set --unisolated-self-approval true");
    let run = c.log_in_and_run("ann");
    c.json(
        "ann",
        &format!("held approve {}", c.held_call(&run, "/a").await),
    );
    let number = c.held_call(&run, "/b").await;
    c.provider.accounts().disabled.insert("ann".to_owned());
    let file = c.d.cluster.path().join("ann/person.json");
    let mut session: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    session["obtained_at"]["secs_since_epoch"] = (chancery_tests::platform::now_s() - 10).into();
    fs::write(file, session.to_string()).unwrap();
    c.assert_fails(
        "ann",
        &format!("held approve {number}"),
        "disabled your account",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn login_fails_if_a_refreshed_id_token_is_too_old_or_matches_another_rule_or_none() {
    let c = Company::with_grace(300).await;
    c.provider.accounts().omits_groups = true;
    let (succeeded, printed) = c.try_login("ann", "");
    assert!(
        !succeeded && printed.contains("refreshed ID tokens"),
        "{printed}"
    );
    let staff = "people/{sub} groups=staff grant-set=staff agent=coder";
    c.set_rules(&[staff, "people/{sub} grant-set=staff agent=other"]);
    let (succeeded, printed) = c.try_login("ann", "");
    assert!(!succeeded && printed.contains("the agent"), "{printed}");
    c.provider.accounts().omits_groups = false;
    c.provider.accounts().backdates_s = 290;
    let (succeeded, printed) = c.try_login("ann", "");
    assert!(
        !succeeded && printed.contains("person-grace-s"),
        "{printed}"
    );
    assert!(c.provider.accounts().sessions.iter().all(|it| it.has_ended));
    c.provider.accounts().backdates_s = 200;
    assert!(c.log_in("ann").contains("shortens the grace period"));
    assert!(works(&c.run("ann")).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_login_revokes_the_old_refresh_token_unless_that_would_end_the_new_session() {
    let c = Company::start().await;
    let ended = || Vec::from_iter(c.provider.accounts().sessions.iter().map(|it| it.has_ended));
    c.log_in("ann");
    c.log_in("ann");
    assert_eq!(ended(), [true, false]);
    c.provider.accounts().revokes_all = true;
    assert!(c.log_in("ann").contains("sign in once more"));
    assert_eq!(ended(), [true, true, true, false]);
    c.log_in("ann");
    assert_eq!(ended()[3..], [false, false]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_ends_when_its_login_reaches_the_maximum_age_even_with_fresh_id_tokens() {
    let c = Company::with_grace(15).await;
    let mut run = c.log_in_and_run("ann");
    c.admin("settings set --person-login-s 10");
    until_it_says(&run, "unless you run `chancery login`").await;
    assert_ends(&mut run, "person-login-s").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_person_logs_in_and_runs_agents_while_their_configured_node_is_down() {
    let mut c = Company::on(Deployment::on(Cluster::of(3).await, 1, &[]).await, 600).await;
    c.log_in("ann");
    c.d.cluster.nodes[2].kill();
    c.d.cluster.leader(&[0, 1]).await;
    assert!(works(&c.run("ann")).await);
    c.json("ann", "logout");
    let (succeeded, printed) = c.provider.log_in(c.command("ann", "login"), "ann");
    assert!(succeeded, "{printed}");
    assert!(works(&c.run("ann")).await);
}
