//! Runs package managers to learn which registries they use and whether they run install scripts.
//! Each is run with the user's settings and with the sandbox's filtered settings, and the outputs
//! are compared. The outputs can contain credentials, so this module exposes only the names of
//! settings, never their values.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    io::Read,
    process::{Command, Stdio},
    sync::{Arc, OnceLock, mpsc},
    thread,
    time::Duration,
};

use chancery_admin::plain::plain;
use chancery_proxy::Network;
use chancery_sandbox::{SandboxSpec, View};
use regex_lite::Regex;
use tokio::sync::oneshot;

use super::{
    filter::{group, has_key, names_private_source, shown_key, with_hosts_only},
    listed,
    table::{Question, TABLE},
};
use crate::{IsolationOptions, program::Launcher, writable::recorded};

const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_ANSWER_BYTES: u64 = 1 << 20;
/// pnpm's built-in registry for the scope `@jsr`.
const JSR: &str = "https://npm.jsr.io/";
const FAILED: &str = "failed";
pub(super) const REPLACED: &str = "your settings may have another source for its packages";

/// Pairs of a setting's name and its value, in which each URL is reduced to its host and port.
type Settings = BTreeSet<(String, String)>;

/// The result of checking a package manager. `Ok` means that its public registry stays allowed, and
/// may hold a remark to show the user. `Err` holds the reason for blocking the registry.
type Verdict = Result<Option<String>, String>;

/// Queries for package managers' settings. Each query is executed when its answer is first needed,
/// and at most once for each run of an agent.
#[derive(Default)]
pub struct Questions {
    options: IsolationOptions,
    /// The run's sandbox specification. `variables` holds the environment variables that the run
    /// gets in addition to those that it inherits.
    spec: SandboxSpec,
    variables: BTreeMap<String, OsString>,
    /// The public registries that are already blocked because of what the settings files contain.
    replaced: BTreeSet<String>,
    /// The public registry of each package manager whose filtered settings may have lost a private
    /// registry. If that package manager fails to list its settings, its public registry is
    /// blocked.
    partial: BTreeSet<String>,
    asked: Vec<(&'static Question, OnceLock<Verdict>)>,
}

impl Questions {
    pub(super) fn new(
        options: IsolationOptions,
        spec: SandboxSpec,
        variables: BTreeMap<String, OsString>,
        replaced: BTreeSet<String>,
        partial: BTreeSet<String>,
    ) -> Self {
        let is_allowed = |name: &str| options.hosts.iter().any(|it| it.to_string() == name);
        let questions = TABLE.question.iter().filter(|it| !is_allowed(&it.registry));
        Self {
            asked: questions.map(|it| (it, OnceLock::new())).collect(),
            options,
            spec,
            variables,
            replaced,
            partial,
        }
    }

    /// Makes the program's first connection to each allowed public package registry wait for a
    /// check. The check runs the registry's package managers to list their settings. It blocks the
    /// registry if they might ask it for a private package, or if the sandbox loses one of their
    /// registry or install-script settings.
    pub(crate) fn check_before_use(self: &Arc<Self>, network: &Network) {
        for host in network.hosts() {
            let (questions, name) = (self.clone(), host.to_string());
            if self.asked.iter().any(|it| it.0.registry == name) {
                network.check_before_use(host, async move {
                    // Use a plain thread, because the runtime would wait for a `spawn_blocking`
                    // task at the end of the run.
                    let (sender, receiver) = oneshot::channel();
                    thread::spawn(move || sender.send(questions.blocks(&[&name]).is_empty()));
                    receiver.await == Ok(true)
                });
            }
        }
    }

    /// Explains why the public package registry `registry` is blocked. `None` if nothing known so
    /// far blocks it. Uses only the checks that have finished, and runs no package manager.
    pub(crate) fn why_blocked(&self, registry: &str) -> Option<String> {
        let asked = self.asked.iter().filter(|it| it.0.registry == registry);
        let mut reasons = asked.filter_map(|it| it.1.get()?.as_ref().err().map(String::as_str));
        let why =
            (reasons.next()).or_else(|| self.replaced.contains(registry).then_some(REPLACED))?;
        Some(format!(
            "{why}. Allow it only if nobody could misuse your packages' names there"
        ))
    }

    /// Returns the entries of `registries` that must be blocked, each with a sentence that gives
    /// the reason and the remedy. Waits until the package managers that use those registries have
    /// listed their settings.
    #[must_use]
    pub fn blocks(&self, registries: &[&str]) -> Vec<(&'static str, String)> {
        let asked = (self.asked.iter()).filter(|it| registries.contains(&&*it.0.registry));
        thread::scope(|scope| {
            for (question, reason) in asked.clone() {
                scope.spawn(|| reason.get_or_init(|| self.check(question)));
            }
        });
        let reasons =
            asked.filter_map(|(it, why)| Some((&*it.registry, why.get()?.as_ref().err()?)));
        reasons
            .map(|(it, why)| (it, blocked_sentence(it, why)))
            .collect()
    }

    /// Returns a remark for the user about each package manager that failed to list its settings,
    /// but whose public registry stays allowed.
    pub fn remarks(&self) -> impl Iterator<Item = String> {
        (self.asked.iter()).filter_map(|it| it.1.get()?.clone().ok()?)
    }

    fn check(&self, question: &Question) -> Verdict {
        let mut spec = self.spec.clone();
        // Reload the recorded agent-writable paths, because another run may have added some since
        // this run started.
        spec.projects
            .add(recorded().unwrap_or_default().directories());
        let mut names = question.programs.split(' ');
        let Some((name, tool)) = names.find_map(|it| Some((it, spec.projects.command(it)?))) else {
            return Ok(None);
        };
        let mut ask = |view| {
            spec.view = Some(view);
            self.ask(question, &tool, spec.clone())
        };
        let unasked = |whose: &str, cause: &str| {
            format!(
                "Chancery could not ask {name} for {whose} settings: `{name} {}` {cause}. It has to \
                 work without a network, and without the directories that agents can write",
                question.arguments
            )
        };
        let outside = match ask(View::User) {
            Ok(settings) if settings.is_empty() => return Ok(None),
            Ok(settings) => settings,
            // This failure can be harmless. The check hides the project and has no network, so a
            // version manager's shim may be unable to choose or download the tool's version. Keep
            // the public registry allowed, unless filtering may have dropped a private registry
            // from the settings.
            Err(cause) if cause == FAILED && !self.partial.contains(&question.registry) => {
                return Ok(Some(format!(
                    "{name} does not start without a project or a network, so only its usual settings \
                     files were checked for private registries"
                )));
            }
            Err(cause) => return Err(unasked("your", &cause)),
        };
        let inside = ask(View::Run).map_err(|it| unasked("the run's", &it))?;
        let lost = BTreeSet::from_iter(outside.difference(&inside).map(|it| shown_key(&it.0)));
        if !lost.is_empty() {
            let review = match self.options.withholds_pnpm_files && name == "pnpm" {
                true => "A new plan copies more of them: run `chancery run --review`. ",
                false => "",
            };
            return Err(format!(
                "{name} has other settings inside: {}. {review}To share their file or variable, \
                 with any credentials in it, pass --allow-read or --allow-env",
                listed(&lost)
            ));
        }
        match outside.iter().any(|it| has_key(&question.replaces, &it.0)) {
            true => Err(REPLACED.to_owned()),
            false => Ok(None),
        }
    }

    /// Runs a package manager in a sandbox without a network, and returns the settings that it
    /// prints.
    fn ask(
        &self,
        question: &Question,
        tool: &Command,
        mut spec: SandboxSpec,
    ) -> Result<Settings, String> {
        // The supervisor reaps all of its children, so the exit status cannot be read here.
        // Instead, the script prints a final NUL byte on success.
        let script = format!(
            r#"{} "$0" {} && printf '\0'"#,
            question.variable, question.arguments
        );
        let words = [
            "/bin/sh".into(),
            "-c".into(),
            script.into(),
            tool.get_program().to_owned(),
        ];
        let unstarted = "could not be started";
        let (mut command, sandbox) = Launcher::new(false).isolated(&words).or(Err(unstarted))?;
        let is_run = spec.view == Some(View::Run);
        let inherited = tool
            .get_envs()
            .filter(|it| !is_run || self.options.passes(it.0));
        (command
            .env_clear()
            .envs(inherited.filter_map(|it| Some((it.0, it.1?)))))
        .envs(self.variables.iter().filter(|_| is_run))
        .env("PWD", &spec.directory)
        .current_dir("/");
        if let (Some((variable, path)), Some((home, _))) = (&question.downloads, &spec.home) {
            let path = TABLE.locate(path, home);
            command.env(variable, &path);
            spec.toolchains.push(path);
        }
        let spawned = (command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null()))
        .spawn();
        drop(command);
        let mut helper = spawned.or(Err(unstarted))?;
        let (output, (sender, receiver)) = (helper.stdout.take(), mpsc::channel());
        thread::spawn(move || {
            let mut answer = Vec::new();
            let started = sandbox
                .start(&spec)
                .and_then(move |_| sandbox.release(|_| {}));
            let _ = output.map(|it| it.take(MAX_ANSWER_BYTES).read_to_end(&mut answer));
            sender.send(started.map(|_| answer))
        });
        let answer = receiver.recv_timeout(TIMEOUT);
        if let Ok(None) = helper.try_wait() {
            let _ = helper.kill().and_then(|()| helper.wait());
        }
        let answer = answer.map_err(|_| format!("took more than {} seconds", TIMEOUT.as_secs()))?;
        let answer = answer.map_err(|it| format!("{unstarted} ({})", plain(&it.message)))?;
        let answer = answer.strip_suffix(b"\0").ok_or(FAILED)?;
        let answer = str::from_utf8(answer).map_err(|_| "printed text that is not UTF-8")?;
        Ok(settings_in(answer, question).ok_or("printed an unknown format")?)
    }
}

pub(super) fn blocked_sentence(registry: &str, why: &str) -> String {
    format!(
        "the public registry {registry} is blocked, because {why}. If nobody could misuse your packages' \
         names there, pass --allow-host {registry}"
    )
}

/// Parses the private registries and script policies from a package manager's output.
fn settings_in(answer: &str, question: &Question) -> Option<Settings> {
    // pip prints the line breaks in a list as `\n`, so replace them with spaces.
    let (pattern, answer) = (
        Regex::new(&question.setting).ok()?,
        answer.replace("\\n", " "),
    );
    let settings = pattern.captures_iter(&answer).filter_map(|found| {
        let (key, value) = (group(&found, 1), group(&found, 2));
        let replaces = has_key(&question.replaces, key);
        let is_private = names_private_source(value) && !value.contains(JSR);
        let is_own = is_private || !replaces && !value.contains("://");
        // Keep only the host of each URL for the comparison. The copied settings lack a URL's
        // credentials, which may be in its path.
        (is_own && (replaces || has_key(&question.compares, key)))
            .then(|| (key.to_owned(), with_hosts_only(value)))
    });
    answer
        .contains(&question.marker)
        .then(|| settings.collect())
}
