//! Runs a program as an instance of an agent.

use std::{
    ffi::OsString,
    os::unix::process::ExitStatusExt,
    path::{Path, PathBuf},
    process::{Command, ExitStatus},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use chancery_admin::{Failure, Kind, Notes, Silent, local_runs::LocalRun};
use chancery_client::{Client, RUN_VARIABLE};
use chancery_sandbox::{Running, Sandbox, SandboxSpec};
use tokio::{sync::oneshot, task::JoinSet};

use crate::{
    EnrolmentOptions, Instance, InstanceDir, IsolationOptions,
    alerts::Alerts,
    daemons,
    egress::Egress,
    identity,
    isolation::cannot_isolate,
    last_run,
    local_run::LocalRunWriter,
    network_changes::check_unused,
    program::{Launcher, Program, Signals, endpoint_url},
    recipe::Recipe,
    recovery::recover_killed_runs,
    renewer::CredentialRenewer,
    replaced_keys, retries,
    run_record::{RunDirectory, RunRecord},
    summary::Summary,
    terminal::SharedTerminal,
    writable,
};

/// The timeout for removing the instance. It is short, because it delays this process's exit.
const REMOVE_INSTANCE_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for finding out whether a suspension ended the program. It delays the exit too.
const SUSPENSION_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for reporting the token files that the program opened in its last second.
const TOKEN_USE_TIMEOUT: Duration = Duration::from_secs(1);

/// The program to run, and the credentials that it gets.
pub struct RunOptions {
    pub enrolment: EnrolmentOptions,
    /// The program and its arguments.
    pub command: Vec<OsString>,
    /// Where the instance's key is saved. Without it, the instance is removed when the program exits.
    pub dir: Option<PathBuf>,
    /// DNS names to include in the program's certificate.
    pub dns_names: Vec<String>,
    /// Whether the cluster treats any other use of the instance's key as theft.
    pub exclusive: bool,
    /// Whether to write token files. Wildcard, `dns:` and connection grants never get one.
    pub token_files: bool,
    /// Whether to start a proxy if the agent has grants for connections.
    pub proxy: bool,
    /// The variables, as `NAME` or `PREFIX*`, that a program with a proxy and without isolation
    /// inherits even if they look like keys.
    pub allowed_keys: Vec<String>,
    /// Runs the program in a sandbox.
    pub isolation: Option<IsolationOptions>,
    /// Whether to print what the program changed, was refused and spent.
    pub summary: bool,
    /// Whether this machine's list of runs stores the program's arguments.
    pub records_command: bool,
    /// Whether the program reaches its model provider directly, with its user's own account.
    pub is_subscription: bool,
    pub terminate_on_suspension: bool,
    /// The time between SIGTERM and SIGKILL.
    pub grace_period: Duration,
    /// Whether the helper process reports a failure to execute the program as JSON.
    pub json_errors: bool,
}

impl RunOptions {
    pub(crate) fn recipe(&self) -> Option<&Recipe> {
        self.isolation.as_ref()?.recipe.as_ref()
    }
}

impl IsolationOptions {
    /// Fails if a run would refuse one of these paths or published ports. It changes nothing.
    pub fn check(&self) -> Result<(), Failure> {
        Sandbox::check(&self.spec()?).map_err(cannot_isolate)?;
        let always_open = [22, 80, 443].iter();
        let outgoing = always_open
            .chain(self.hosts.iter().flat_map(|it| it.ports()))
            .copied()
            .collect();
        let check = |&port| check_unused(port, &outgoing).and_then(|()| port.bind().map(drop));
        self.published
            .iter()
            .try_for_each(check)
            .map_err(Failure::usage)
    }
}

/// Why a program did not run to completion.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The supervisor terminated the program, because the instance lost its access.
    #[error("the program was terminated: {0}")]
    Terminated(Failure),
    /// Enrolling, or starting or waiting for the program, failed.
    #[error(transparent)]
    Failed(#[from] Failure),
}

impl From<RunError> for Failure {
    fn from(error: RunError) -> Self {
        match error {
            RunError::Terminated(cause) => Self {
                kind: Kind::Refused,
                message: format!("the program was terminated: {}", cause.message),
                ..cause
            },
            RunError::Failed(failure) => failure,
        }
    }
}

/// Runs a program as an instance of an agent, and returns its exit status. Call it on the main
/// thread: it handles this process's signals and reaps all of its children.
pub async fn run(options: &RunOptions, notes: Notes) -> Result<ExitStatus, RunError> {
    recover_killed_runs(notes).await;
    // A run without isolation works even if it has nowhere to write.
    let record = match RunRecord::create(options) {
        Err(failure) if options.isolation.is_some() => return Err(failure.into()),
        record => record.ok(),
    };
    let ended = run_recorded(options, record.as_ref().map(|it| &it.directory), notes).await;
    if let Some(login) = options.enrolment.login() {
        login.settle().await;
    }
    // The sandbox may have been killed alone.
    let has_journal = record.is_some_and(|it| it.directory.journal().exists());
    if has_journal {
        recover_killed_runs(notes).await;
    }
    ended
}

async fn run_recorded(
    options: &RunOptions,
    record: Option<&RunDirectory>,
    notes: Notes,
) -> Result<ExitStatus, RunError> {
    let signals = Signals::listen()?;
    let home = InstanceDir::of(options.dir.as_deref())?;
    home.check_not_owned()?;
    let _lock = options
        .exclusive
        .then(|| home.lock_exclusive())
        .transpose()?;
    let mut instance = Instance::in_home(&home.path, options.exclusive)?;
    instance.writable.extend(
        options
            .isolation
            .iter()
            .flat_map(IsolationOptions::writable_paths),
    );
    let number = Arc::new(AtomicU64::new(0));
    let ended = run_in(options, record, &home, &instance, &number, signals, notes).await;
    if home.is_temporary {
        remove_instance(&instance, number.load(Ordering::Relaxed)).await;
    }
    drop(home);
    ended
}

/// Enrols, runs the program, and returns its exit status.
async fn run_in(
    options: &RunOptions,
    record: Option<&RunDirectory>,
    home: &InstanceDir,
    instance: &Instance,
    number: &Arc<AtomicU64>,
    mut signals: Signals,
    notes: Notes,
) -> Result<ExitStatus, RunError> {
    let terminal = SharedTerminal::new(notes);
    let prepared = tokio::select! {
        prepared = CredentialRenewer::prepare(instance, options, number, terminal) => prepared?,
        // Nothing was started yet.
        signal = signals.next() => return Ok(ExitStatus::from_raw(signal.as_raw())),
    };
    if let (Some(proxy), Some(program)) = (&prepared.proxy, options.command.first()) {
        proxy.report(program, notes).await;
    }
    if options.isolation.is_none()
        && let Some(warning) = daemons::warning(&options.command)
    {
        notes.note_always(&warning);
    }
    if options.terminate_on_suspension {
        Program::adopt_orphans()?;
    }
    // Collect the paths that agents can write to, so that no notification program is run from them.
    // Without isolation, there is no need for this and the list is empty, because the agent can
    // already run any command.
    let spec = options.isolation.as_ref().map(IsolationOptions::spec);
    let writable = spec.transpose()?.unwrap_or_default().projects;
    let summary = options.summary.then(|| Summary::begin(options, &prepared));
    let token_use = prepared.tokens.usage.clone();
    let local_run = record.filter(|_| prepared.proxy.is_some()).map(|record| {
        let run = LocalRun {
            id: record.id(),
            agent: prepared.principal().trim_start_matches("agent:").to_owned(),
            instance: number.load(Ordering::Relaxed),
            ..LocalRun::default()
        };
        LocalRunWriter::begin(options, instance, run)
    });
    let end_local_run = |outcome: String| local_run.iter().for_each(|it| it.end(outcome.clone()));
    let id = record.map(RunDirectory::id).unwrap_or_default();
    let traffic = prepared.proxy.as_ref().map(|it| it.traffic());
    let alerts = Alerts::new(
        id,
        local_run.clone(),
        traffic.clone().unwrap_or_default(),
        terminal,
    );
    let mut watching = JoinSet::new();
    if let Some(proxy) = &prepared.proxy {
        watching.spawn(alerts.clone().notify(writable));
        let alerts = alerts.clone();
        proxy.on_refusal(Box::new(move |alert, call| {
            alerts.refused_call(alert, call)
        }));
    }
    let record = record.map(|it| (it, alerts));
    let (mut program, isolated) = start(
        options, record, home, instance, &prepared, signals, terminal,
    )
    .await
    .inspect_err(|failure| end_local_run(failure.message.clone()))?;
    if let Some(local_run) = local_run.clone() {
        watching.spawn(local_run.follow(number.clone()));
    }
    let traffic = traffic.filter(|_| options.recipe().is_some());
    let futile = retries::until_futile(traffic.clone());
    let (notify, terminate) = oneshot::channel();
    let suspension = prepared
        .proxy
        .is_some()
        .then(|| prepared.suspension_check());
    let renewing = tokio::spawn(prepared.renew_forever(notify));
    let running = async {
        let cause = tokio::select! {
            ended = program.wait() => return ended.map_err(RunError::Failed),
            Ok(cause) = terminate => cause,
            cause = futile => cause,
        };
        program.terminate(options.grace_period).await;
        Err(RunError::Terminated(cause))
    };
    let ended = terminal.share(running).await;
    end_local_run(match &ended {
        Ok(status) => status.to_string(),
        Err(RunError::Terminated(cause) | RunError::Failed(cause)) => cause.message.clone(),
    });
    drop(watching);
    renewing.abort();
    // Waiting for the aborted task drops the renewer, which removes the socket's directory.
    let _ = renewing.await;
    let mut sections = Vec::new();
    if let Some((sandbox, egress)) = isolated {
        sandbox.finish();
        sections.extend(egress.summary());
    }
    let _ = tokio::time::timeout(TOKEN_USE_TIMEOUT, token_use.report()).await;
    if let Some(summary) = summary {
        sections.insert(
            0,
            summary
                .finish(options, instance, number.load(Ordering::Relaxed))
                .await,
        );
    }
    if let Some(traffic) = traffic.filter(|_| ended.is_ok()) {
        sections.extend(retries::budget_advice(&traffic, instance).await);
    }
    if !sections.is_empty() {
        notes.note_always(&sections.join("\n"));
    }
    // A program whose stream was cut knows only that a connection broke.
    if let (Ok(_), Some(check)) = (&ended, suspension)
        && let Ok(Some(cause)) = tokio::time::timeout(SUSPENSION_CHECK_TIMEOUT, check).await
    {
        notes.note_always(&format!("the program lost its access: {}", cause.message));
    }
    ended
}

/// Starts the program. If it is isolated, also returns its sandbox and its network.
async fn start(
    options: &RunOptions,
    record: Option<(&RunDirectory, Alerts)>,
    home: &InstanceDir,
    instance: &Instance,
    renewer: &CredentialRenewer,
    signals: Signals,
    notes: Notes,
) -> Result<(Program, Option<(Running, Egress)>), Failure> {
    let directories = [home, renewer.socket_directory()];
    let temporary: Vec<_> = directories
        .into_iter()
        .filter_map(InstanceDir::temporary_path)
        .collect();
    let launcher = Launcher::new(options.json_errors);
    let Some(isolation) = &options.isolation else {
        let mut command = with_credentials(launcher.command(&options.command), instance, renewer);
        replaced_keys::conceal(&command);
        if renewer.proxy.is_some() {
            replaced_keys::withhold(&mut command, &options.allowed_keys, notes);
        }
        return Ok((Program::start(command, signals, &temporary).await?, None));
    };
    let (mut egress, (record, alerts)) = (renewer.egress().zip(record))
        .ok_or_else(|| Failure::local("isolation needs the proxy"))?;
    egress.publish(&isolation.published)?;
    let mut plan = SandboxSpec {
        credentials: directories.map(|it| it.path.clone()).to_vec(),
        replaced: egress.plan.replaced.clone(),
        ports: egress.plan.ports.clone(),
        addresses: egress.plan.addresses.clone(),
        git_hosts: egress.plan.git_hosts.clone(),
        journal: Some(record.journal()),
        other_journals: RunDirectory::all()
            .iter()
            .map(RunDirectory::journal)
            .collect(),
        ..isolation.plan(&renewer.principal(), &options.enrolment, notes)?
    };
    let (mut command, sandbox) = launcher.isolated(&options.command)?;
    isolation.filter_environment(&mut command);
    isolation.install_tools(&mut plan, &mut command, options.command.first(), notes);
    if let Some(recipe) = &isolation.recipe {
        let has_key = renewer.has_model && !options.is_subscription;
        recipe.install(isolation, &mut plan, &mut command, has_key, notes)?;
    } else if let Some(recipe) = Recipe::of_command(&options.command) {
        recipe.install_minimum(&plan, notes);
    }
    let command = with_credentials(command, instance, renewer);
    let mut program = Program::start(command, signals, &temporary).await?;
    let started = sandbox.start(&plan).map_err(cannot_isolate)?;
    writable::record(&plan.projects)?;
    for message in &started.messages {
        notes.note_always(message);
    }
    program.redirect_signals(started.program);
    let questions = isolation.questions.clone().unwrap_or_default();
    egress.serve(started, record, questions, alerts.clone(), notes)?;
    let running = sandbox.release(move |it| alerts.warning(it.is_hidden_file, &it.what, &it.fix));
    Ok((program, Some((running.map_err(cannot_isolate)?, egress))))
}

/// Runs `task` as an instance of an agent. Without `directory`, the instance is removed afterwards.
pub async fn as_instance<T>(
    options: &EnrolmentOptions,
    directory: Option<&Path>,
    task: impl AsyncFnOnce(&Client) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let home = InstanceDir::of(directory)?;
    home.check_not_owned()?;
    let instance = Instance::in_home(&home.path, false)?;
    // Enrolment notes are discarded: they concern a child program, and there is none here.
    let mut run = last_run::LastRun::of(&instance);
    let who = identity::identity(options, &instance, &mut run, &Silent).await?;
    let outcome = task(&instance.client()?).await;
    if home.is_temporary {
        remove_instance(&instance, who.instance).await;
    }
    outcome
}

/// Removes the instance, unless `number` is 0. If no node responds, the instance expires later.
async fn remove_instance(instance: &Instance, number: u64) {
    if let (1.., Ok(client)) = (number, instance.client()) {
        let ended = client.end_instance(number, "the program has exited");
        let _ = tokio::time::timeout(REMOVE_INSTANCE_TIMEOUT, ended).await;
    }
}

/// Sets the environment variables that locate the program's credentials.
fn with_credentials(
    mut command: Command,
    instance: &Instance,
    renewer: &CredentialRenewer,
) -> Command {
    command
        .env("CHANCERY_PROFILE", &instance.home)
        .env("CHANCERY_TOKENS", renewer.tokens.directory())
        .env("CHANCERY_SOCKET", renewer.socket())
        .env("SPIFFE_ENDPOINT_SOCKET", endpoint_url(renewer.socket()))
        .env_remove("CHANCERY_ENROLMENT")
        .env_remove("CHANCERY_PLATFORM")
        .env_remove("CHANCERY_TOKEN_COMMAND")
        .env_remove(RUN_VARIABLE);
    if let Some(secret) = &instance.run {
        command.env(RUN_VARIABLE, secret.as_str());
    }
    if let Some(first) = renewer.tokens.first() {
        command.env("CHANCERY_TOKEN_FILE", first);
    }
    if let Some(certificate) = renewer.certificate.directory() {
        command.env("CHANCERY_CERTIFICATE", certificate);
    }
    if let Some(proxy) = &renewer.proxy {
        proxy.attach(&mut command);
    }
    command
}
