//! `chancery workload`: the workload agent (sidecar), which serves local programs on a Unix socket.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
    process::ExitStatus,
    sync::Arc,
    time::Duration,
};

use chancery_admin::{ClusterAccess, Failure, caller::who_am_i};
use chancery_client::{CallReporting, Client, Error, Verifier, VerifierConfig};
use chancery_supervisor::{
    EnrolmentOptions, Instance, InstanceDir, InstanceSession, describe,
    program::{Launcher, Program, Signals, endpoint_url, exit_like},
};
use chancery_workload::{Access, Agent, BindError, Identities, SocketFile, VerifierSlot, serve};
use clap::Args;
use tokio::{net::UnixListener, sync::watch, task::JoinSet, time::MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use super::{serve::LogArgs, signals::until_stopped};
use crate::{cluster_args::ClusterArgs, output::Output, write_args::ReasonArgs};

/// How often the workload agent polls the cluster for its agent's grants and status.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The pause after the cluster did not answer.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Arguments of `workload`.
#[derive(Debug, Args)]
pub struct WorkloadArgs {
    /// Profile directory of an agent, of a service, or one of each
    ///
    /// With an agent's profile, local programs can get that agent's tokens and certificates. With a
    /// service's profile, they can verify the tokens of the service's callers.
    #[arg(value_name = "PROFILE", num_args = 0..=2, required_unless_present_any = ["agent", "platform", "dir"])]
    profiles: Vec<PathBuf>,
    /// Name or SPIFFE ID of an agent to enrol as, instead of using an agent's profile
    #[arg(long, value_name = "NAME")]
    agent: Option<String>,
    /// Enrolment secret file, created by `chancery agent secret` [default: create a secret
    /// automatically, which requires the registrar role]
    #[arg(long, value_name = "FILE", env = "CHANCERY_ENROLMENT")]
    secret: Option<PathBuf>,
    /// Access file created by `chancery platform access`, to enrol with an identity provider's
    /// token instead of a secret
    #[arg(
        long,
        value_name = "FILE",
        env = "CHANCERY_PLATFORM",
        conflicts_with = "secret"
    )]
    platform: Option<PathBuf>,
    /// Shell command that prints the identity provider's token. Replaces the token file that the
    /// access file names
    #[arg(
        long,
        value_name = "COMMAND",
        env = "CHANCERY_TOKEN_COMMAND",
        hide_env_values = true
    )]
    token_command: Option<String>,
    /// Directory in which to save the instance's key, so that the next start reuses the instance
    /// [default: a temporary directory]
    ///
    /// If this command created the key, no other process may use it. The first call with a copy of
    /// the key suspends the instance.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Path of the Unix socket to listen on [default: /run/chancery/workload.sock, or a private
    /// temporary socket if you give COMMAND]
    ///
    /// Programs connect to the path in `CHANCERY_SOCKET`, or to /run/chancery/workload.sock if that
    /// variable is not set.
    #[arg(long, value_name = "PATH")]
    socket: Option<PathBuf>,
    /// Name or UID of a user whose programs may use the socket; repeat for more. Root and your own
    /// user are always allowed
    #[arg(long = "user", value_name = "USER")]
    users: Vec<String>,
    /// How to report the calls that the service verifies to the cluster's call log
    #[arg(long, value_name = "HOW", default_value = "counted")]
    report_calls: ReportCalls,
    /// Text that tells operators where the instance runs [default: the host name, program name and
    /// process ID]
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Program to run, and its arguments, after `--`. The workload agent exits when the program
    /// exits
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    #[command(flatten)]
    write: ReasonArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    log: LogArgs,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum ReportCalls {
    /// Count calls with the same token, tool and outcome together, except at sensitive audiences
    Counted,
    /// Write a record for each call
    Each,
    /// Report nothing; throttles still apply
    Off,
}

/// The default path of the workload agent's socket.
const SOCKET: &str = "/run/chancery/workload.sock";
/// The timeout for removing the instance at exit.
const REMOVE_INSTANCE_TIMEOUT: Duration = Duration::from_secs(3);

pub async fn run(args: &WorkloadArgs, output: Output) -> Result<(), Failure> {
    args.log.start()?;
    let launcher = Launcher::new(output.is_json());
    // Each open `follow` request holds a file descriptor.
    let _ = chancery_server::raise_open_files();
    let of_command = match (&args.socket, &*args.command) {
        (None, [_, ..]) => Some(InstanceDir::for_socket()?),
        _ => None,
    };
    let default = of_command.as_ref().map(|home| home.path.join("socket"));
    let socket = args.socket.clone().or(default);
    let socket = socket.unwrap_or_else(|| SOCKET.into());
    let socket = socket.as_path();
    let users = args.users.iter().map(|user| user_id(user));
    let access = Access::of(users.collect::<Result<Vec<_>, _>>()?);
    let agent = watch::Sender::new(None);
    let identities = Identities {
        agent: agent.subscribe(),
        verifier: VerifierSlot::awaited(args.profiles.len()),
    };
    let held = agent.subscribe();
    let mut profile_tasks = JoinSet::new();
    for profile in &args.profiles {
        let client = Client::from_profile(profile).map_err(Failure::local)?;
        let (agent, checking) = (agent.clone(), identities.verifier.clone());
        profile_tasks.spawn(follow_profile(
            client,
            agent,
            checking,
            args.report_calls,
            output,
        ));
    }
    let has_agent = args.agent.is_some() || args.platform.is_some() || args.dir.is_some();
    let home = has_agent
        .then(|| InstanceDir::of(args.dir.as_deref()))
        .transpose()?;
    let _lock = home.as_ref().map(InstanceDir::lock_exclusive).transpose()?;
    let (socket_file, listener) = listen(socket, !args.users.is_empty())?;
    output.note(&format!("listening on {}", socket.display()));
    let stop = CancellationToken::new();
    let serving = tokio::spawn(serve(listener, access, identities, stop.clone()));
    let enrolment_task = home.as_ref().map(|home| {
        let instance = Instance::exclusive_unless_shared(&home.path)?;
        Ok::<_, Failure>(tokio::spawn(keep_enrolled(
            args.enrolment_options(),
            instance,
            agent,
            output,
        )))
    });
    let enrolment_task = enrolment_task.transpose()?;
    let ended = if args.command.is_empty() {
        until_stopped().map_err(Failure::local)?.await;
        Ok(ExitStatus::default())
    } else {
        let directories = home.iter().chain(&of_command);
        let temporary: Vec<_> = directories
            .filter_map(InstanceDir::temporary_path)
            .collect();
        run_program(launcher.command(&args.command), socket, &temporary).await
    };
    drop(socket_file);
    stop.cancel();
    let _ = serving.await;
    if let Some(enrolment_task) = enrolment_task {
        enrolment_task.abort();
    }
    let agent = held.borrow().clone();
    if let (
        Some(InstanceDir {
            is_temporary: true, ..
        }),
        Some(agent),
    ) = (&home, agent)
    {
        let ended = (agent.client).end_instance(agent.who.instance, "its endpoint has ended");
        let _ = tokio::time::timeout(REMOVE_INSTANCE_TIMEOUT, ended).await;
    }
    drop((home, of_command));
    exit_like(ended?)
}

impl WorkloadArgs {
    fn enrolment_options(&self) -> EnrolmentOptions {
        EnrolmentOptions {
            agent: self.agent.clone(),
            secret: self.secret.clone(),
            identity_provider: self.platform.clone(),
            token_command: self.token_command.clone(),
            description: describe(
                self.description.as_ref(),
                self.command.first().or(Some(&"chancery workload".into())),
            ),
            is_isolated: false,
            is_saved: self.dir.is_some(),
            starter: None,
            shares_key: false,
            has_program: !self.command.is_empty(),
            reason: self.write.reason().to_owned(),
            cluster: ClusterAccess::clone(&self.cluster),
        }
    }
}

/// Waits until the cluster identifies the profile. Then polls an agent's grants, or starts a
/// verifier for a service.
async fn follow_profile(
    client: Client,
    agent: watch::Sender<Option<Arc<Agent>>>,
    checking: VerifierSlot,
    report_calls: ReportCalls,
    output: Output,
) {
    let mut reported = String::new();
    let mut is_agent = false;
    loop {
        let pause = match who_am_i(&client).await {
            Ok(who) if who.principal.starts_with("agent:") => {
                if !std::mem::replace(&mut is_agent, true) {
                    checking.record_agent_profile();
                }
                Agent::publish(&agent, &client, Ok(&who));
                POLL_INTERVAL
            }
            Ok(_) => {
                let verifier = Verifier::follow(&client, VerifierConfig::default());
                verifier.set_call_reporting(match report_calls {
                    ReportCalls::Counted => CallReporting::Counted,
                    ReportCalls::Each => CallReporting::Each,
                    ReportCalls::Off => CallReporting::Off,
                });
                checking.begin(verifier);
                return;
            }
            Err(error) => {
                if is_agent {
                    Agent::publish(&agent, &client, Err(&error));
                } else {
                    checking.record_error(&error);
                }
                let is_answer = is_agent && matches!(error, Error::Refused(_));
                let text = Failure::from(error).to_text();
                if text != reported {
                    output.note_always(&format!("chancery workload: {text}"));
                    reported = text;
                }
                if is_answer {
                    POLL_INTERVAL
                } else {
                    RETRY_INTERVAL
                }
            }
        };
        tokio::time::sleep(pause).await;
    }
}

/// Keeps the instance enrolled while the workload agent runs. Failures are reported once and
/// retried; until enrolment succeeds, programs are told that there is no identity yet.
async fn keep_enrolled(
    options: EnrolmentOptions,
    instance: Instance,
    agent: watch::Sender<Option<Arc<Agent>>>,
    output: Output,
) {
    let mut reported = String::new();
    let mut report = |failure: &Failure| {
        let text = failure.to_text();
        if text != reported {
            output.note_always(&format!(
                "chancery workload: could not enrol or renew the agent's instance. {text}"
            ));
            reported = text;
        }
    };
    let (mut session, _) = loop {
        match InstanceSession::begin(&options, &instance, &agent, output.notes()).await {
            Ok(begun) => break begun,
            Err(failure) => report(&failure),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    };
    let mut interval = tokio::time::interval(POLL_INTERVAL);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    if let Err(failure) = session.register_run().await {
        report(&failure);
    }
    loop {
        interval.tick().await;
        let refreshed = match session.refresh().await {
            Ok(who) => session.detect_copied_key(&who).await,
            Err(failure) => Err(failure),
        };
        if let Err(failure) = refreshed {
            report(&failure);
        }
    }
}

/// Creates the socket. With `is_shared`, any user can connect, and is then authorized by peer
/// credentials.
fn listen(path: &Path, is_shared: bool) -> Result<(SocketFile, UnixListener), Failure> {
    let failed = |error: BindError| {
        let next = match error {
            BindError::NotASocket => "choose another path with --socket; nothing was changed",
            BindError::InUse => {
                "stop the process that uses the socket, or choose another path with --socket"
            }
            BindError::Io(_) => "set --socket to a path in a directory that you can write to",
        };
        Failure::of_file(path, error).next(next)
    };
    SocketFile::bind(path, if is_shared { 0o666 } else { 0o600 }).map_err(failed)
}

/// Runs a program that finds the workload agent at `socket`, and returns how it ended.
async fn run_program(
    mut command: std::process::Command,
    socket: &Path,
    temporary: &[&Path],
) -> Result<ExitStatus, Failure> {
    let socket = std::path::absolute(socket).map_err(Failure::local)?;
    command
        .env("CHANCERY_SOCKET", &socket)
        .env("SPIFFE_ENDPOINT_SOCKET", endpoint_url(&socket));
    let mut program = Program::start(command, Signals::listen()?, temporary).await?;
    program.wait().await
}

/// Resolves a local user name or a numeric UID.
fn user_id(user: &str) -> Result<u32, Failure> {
    if let Ok(number) = user.parse() {
        return Ok(number);
    }
    let found = std::process::Command::new("id")
        .args(["-u", "--", user])
        .output();
    let number = found.ok().filter(|found| found.status.success());
    let number = number.and_then(|found| String::from_utf8(found.stdout).ok()?.trim().parse().ok());
    number.ok_or_else(|| {
        Failure::usage(format_args!("this machine has no user `{user}`"))
            .next("give an existing user name (check with `id USER`) or a numeric UID")
    })
}

#[cfg(test)]
mod tests {
    use super::SOCKET;

    #[test]
    fn the_systemd_unit_listens_on_the_default_socket_path() {
        let unit = include_str!("../../../../deploy/systemd/chancery-workload.service");
        assert!(unit.contains(&format!("--socket {SOCKET}\n")));
        assert!(unit.contains("\nRuntimeDirectory=chancery\n"));
    }

    /// Clients wait for a restart only while the socket's directory exists. With `DynamicUser=`,
    /// systemd moves a preserved directory to `/run/private`, where they cannot reach it.
    #[test]
    fn the_systemd_unit_preserves_the_socket_directory_and_has_no_dynamic_user() {
        let unit = include_str!("../../../../deploy/systemd/chancery-workload.service");
        assert!(unit.contains("\nRuntimeDirectoryPreserve=yes\n"));
        assert!(!unit.contains("\nDynamicUser="));
    }
}
