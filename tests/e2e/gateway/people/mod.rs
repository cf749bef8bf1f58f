//! Runs that act for a person.

mod access;
mod accounts;
mod refreshing;

use std::{
    fs,
    process::{Command, Output},
};

use chancery_tests::{
    gateway::{Deployment, HOST, Program},
    login_provider::{CLIENT_ID, LoginProvider},
    until::until,
};
use serde_json::Value;

/// The agent may also POST, and the people may also DELETE.
const REGISTRY: &str = r#"
[owner.team]
[grant-set.staff]
grants = ["connection:api GET,DELETE /", "connection:models POST /"]
[agent.coder]
owners = ["team"]
grants = ["connection:api GET,POST /", "connection:models POST /"]
[agent.other]
owners = ["team"]
"#;

/// A deployment whose group `staff` may run the agent `coder`.
struct Company {
    d: Deployment,
    provider: LoginProvider,
}

impl Company {
    /// With a grace period that no test reaches.
    async fn start() -> Self {
        Self::on(Deployment::start(&[]).await, 600).await
    }

    async fn with_grace(seconds: u32) -> Self {
        Self::on(Deployment::start(&[]).await, seconds).await
    }

    async fn on(d: Deployment, grace_s: u32) -> Self {
        let provider = LoginProvider::start().await;
        d.add_connection("models", "made-up-key-0123456789", &["--preset=openai"])
            .await;
        let company = Self { d, provider };
        company.write("provider.pem", &company.provider.server.root);
        company.write("registry.toml", REGISTRY);
        company.admin("apply -f registry.toml");
        company.admin(&format!("settings set --person-grace-s {grace_s}"));
        company.set_rule("agent=coder");
        company
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.d.cluster.path().join(file), text).unwrap();
    }

    fn set_rule(&self, agents: &str) {
        self.set_pattern("{sub}", agents);
    }

    fn set_pattern(&self, name: &str, agents: &str) {
        self.set_rules(&[&format!(
            "people/{name} groups=staff grant-set=staff {agents}"
        )]);
    }

    fn set_rules(&self, rules: &[&str]) {
        let issuer = &self.provider.server.url;
        let line = format!(
            "platform people company --issuer {issuer} --audience {CLIENT_ID} --roots provider.pem"
        );
        let rules = rules.iter().flat_map(|it| ["--people", it]);
        self.d
            .succeed(&Vec::from_iter(line.split(' ').chain(rules)));
    }

    #[track_caller]
    fn admin(&self, line: &str) -> String {
        self.d.succeed(&Vec::from_iter(line.split(' ')))
    }

    /// A command with the profile `user`.
    fn command(&self, user: &str, line: &str) -> Command {
        let mut command = self.d.command(&Vec::from_iter(line.split(' ')));
        command.env("CHANCERY_PROFILE", self.d.cluster.path().join(user));
        command
    }

    #[track_caller]
    fn json(&self, user: &str, line: &str) -> Value {
        let output = self
            .command(user, line)
            .arg("--output=json")
            .output()
            .unwrap();
        assert!(output.status.success(), "{line}: {}", text(&output));
        serde_json::from_slice(&output.stdout).unwrap()
    }

    #[track_caller]
    fn assert_fails(&self, user: &str, line: &str, expected: &str) {
        let output = self.command(user, line).output().unwrap();
        let printed = text(&output);
        assert!(
            !output.status.success() && printed.contains(expected),
            "{line}: {printed}"
        );
    }

    fn try_login(&self, user: &str, options: &str) -> (bool, String) {
        let node = self.d.cluster.nodes.last().unwrap().api();
        let line = format!("login --endpoint {node} --root profile/root.pem {options}");
        self.provider
            .log_in(self.command(user, line.trim_end()), user)
    }

    #[track_caller]
    fn log_in(&self, user: &str) -> String {
        let (succeeded, printed) = self.try_login(user, "");
        assert!(succeeded, "{printed}");
        printed
    }

    fn run_with(&self, user: &str, options: &str) -> Program {
        let mut command = self.command(user, format!("agent run coder {options}").trim_end());
        Program::start(command.args(["--", "sh", "-c", &Program::script("")]))
    }

    fn run(&self, user: &str) -> Program {
        self.run_with(user, "")
    }

    fn log_in_and_run(&self, user: &str) -> Program {
        self.log_in(user);
        self.run(user)
    }

    /// Waits until the provider has refreshed a session `count` more times.
    async fn refreshes(&self, session: usize, count: usize) {
        let now = || self.provider.accounts().sessions[session].refreshes;
        let goal = now() + count;
        until("the session was refreshed", async || {
            (now() >= goal).then_some(())
        })
        .await;
    }
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&*output.stdout, &output.stderr].concat()).into_owned()
}

async fn works(program: &Program) -> bool {
    program.connect(HOST).await.get("/small").await.status == 200
}

async fn until_it_works(program: &Program, expected: bool) {
    until("the run's access had changed", async || {
        (works(program).await == expected).then_some(())
    })
    .await;
}

async fn until_it_says(program: &Program, text: &str) {
    until(text, async || program.errors().contains(text).then_some(())).await;
}

async fn assert_ends(program: &mut Program, message: &str) {
    assert_eq!(program.exit_code().await, Some(3), "{}", program.errors());
    let errors = program.errors();
    let (_, cause) = errors
        .split_once("the program was terminated")
        .expect(&errors);
    assert!(cause.contains(message), "{errors}");
}
