//! `agent run`: runs a program as an instance of an agent.

mod certificate_files;
mod home;
mod identity;
mod last_run;
mod proxy;
mod renewer;
mod session;
mod suspension;
mod token_files;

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

use chancery_client::{Client, RUN_VARIABLE};
use clap::Args;
use tokio::sync::oneshot;

use self::renewer::CredentialRenewer;
use super::program::{Launcher, Program, Signals, endpoint_url, exit_like};
use crate::{
    cluster::ClusterArgs,
    failure::{Failure, Kind},
    order::ReasonArgs,
    output::{Format, Output},
    span::DurationArg,
};

/// How long the end of the instance may take: the program has ended, and its caller waits.
const FAREWELL: Duration = Duration::from_secs(3);

/// Arguments of `agent run`.
#[derive(Debug, Clone, Args)]
pub struct RunArgs {
    /// Agent name, such as `billing`, or its full SPIFFE ID. Optional with --platform, because the
    /// identity provider's token determines the agent
    #[arg(required_unless_present = "platform")]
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
    /// DNS name to include in the agent's certificate; repeat for more. The agent needs the grant
    /// `dns:NAME certificate` for each name
    #[arg(long = "dns", value_name = "NAME")]
    dns_names: Vec<String>,
    /// Directory in which to save the instance's key, so that the next run reuses the instance
    /// [default: a temporary directory; the instance is removed when the program exits]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Treat any other use of the instance's key as theft, and suspend the instance
    ///
    /// Only the program and its child processes may use the key. The first call from any other
    /// process suspends the instance. That includes child processes that do not inherit the
    /// environment (`sudo`, `env -i`). With --dir, it also includes any other command that uses the
    /// directory, even after the program has exited.
    ///
    /// Third-party clients and older Chancery clients must send the header `user-agent:
    /// chancery-run/SECRET`, where SECRET is the value of `CHANCERY_RUN`. Otherwise their first
    /// call to a node suspends the instance.
    #[arg(long)]
    exclusive: bool,
    /// Write no token files; the program gets its tokens from `CHANCERY_SOCKET`
    ///
    /// By default, a token is minted for every grant before the program starts, so every grant
    /// counts as used. With this option, only the tokens that the program requests are minted.
    #[arg(long)]
    no_token_files: bool,
    /// Start no proxy, even if the agent has grants for connections
    ///
    /// By default, the program of an agent with a grant for a connection gets `HTTPS_PROXY`, CA
    /// variables and placeholder keys, and its calls to the connection's hosts go to a gateway.
    /// With this option, those variables stay as they are, including any real keys in them.
    #[arg(long)]
    no_proxy: bool,
    /// Terminate the program when the agent is suspended, and exit with code 3
    ///
    /// The program and its descendants get SIGTERM within about ten seconds, and SIGKILL after the
    /// grace period. This also happens when the instance, an owner or everything is suspended, when
    /// the agent is removed or expires, and when the instance is removed and cannot enrol again.
    ///
    /// The program keeps running after a revocation, after the suspension of a grant set, and while
    /// the cluster is unreachable.
    #[arg(long)]
    terminate_on_suspension: bool,
    /// Time between SIGTERM and SIGKILL when the program is terminated
    ///
    /// That happens with --terminate-on-suspension, and whenever the instance has ended and cannot
    /// enrol again without a new secret.
    #[arg(long, value_name = "DURATION", default_value = "10s")]
    grace_period: DurationArg,
    /// Text that tells operators where the instance runs [default: the host name, program name and
    /// process ID]
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Program to run, and its arguments, after `--`
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    #[command(flatten)]
    order: ReasonArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl RunArgs {
    fn instance_of(&self) -> EnrolmentOptions {
        EnrolmentOptions {
            agent: self.agent.clone(),
            secret: self.secret.clone(),
            platform: self.platform.clone(),
            description: describe(self.description.as_ref(), self.command.first()),
            shares_key: true,
            order: self.order.clone(),
            cluster: self.cluster.clone(),
        }
    }
}

pub(crate) use home::{Instance, InstanceDir};
pub(crate) use identity::{EnrolmentOptions, describe};
pub(crate) use session::InstanceSession;

pub async fn run(args: &RunArgs, output: Output) -> Result<(), Failure> {
    let signals = Signals::listen()?;
    let home = InstanceDir::of(args.dir.as_deref())?;
    home.check_not_owned()?;
    let _alone = args.exclusive.then(|| home.alone()).transpose()?;
    let instance = Instance::in_home(&home.path, args.exclusive)?;
    let number = Arc::new(AtomicU64::new(0));
    let ended = run_in(args, &home, &instance, &number, signals, output).await;
    if home.is_temporary {
        farewell(&instance, number.load(Ordering::Relaxed)).await;
    }
    drop(home);
    exit_like(ended?)
}

/// Makes the identity and runs the program. Returns how the program ended.
async fn run_in(
    args: &RunArgs,
    home: &InstanceDir,
    instance: &Instance,
    number: &Arc<AtomicU64>,
    mut signals: Signals,
    output: Output,
) -> Result<ExitStatus, Failure> {
    let of = args.instance_of();
    let prepared = tokio::select! {
        prepared = CredentialRenewer::prepare(&of, instance, args, number, output) => prepared?,
        // Nothing was started yet.
        signal = signals.next() => return Ok(ExitStatus::from_raw(signal.as_raw())),
    };
    if let (Some(proxy), Some(program)) = (&prepared.proxy, args.command.first()) {
        proxy.report(program, output).await;
    }
    if args.terminate_on_suspension {
        Program::adopt_orphans()?;
    }
    let command = command(args, instance, &prepared, output);
    let temporary = [home, prepared.socket_directory()].map(InstanceDir::temporary_path);
    let temporary: Vec<_> = temporary.into_iter().flatten().collect();
    let mut program = Program::start(command, signals, &temporary).await?;
    let (notify, terminate) = oneshot::channel();
    let keeping = tokio::spawn(prepared.keep(notify));
    let ended = tokio::select! {
        ended = program.wait() => ended,
        Ok(cause) = terminate => {
            program.terminate(args.grace_period.0).await;
            Err(Failure {
                kind: Kind::Refused,
                message: format!("the program was terminated: {}", cause.message),
                ..cause
            })
        }
    };
    keeping.abort();
    // Removes the socket's directory.
    let _ = keeping.await;
    ended
}

/// Runs `task` as an instance of an agent. Without a directory, the instance ends afterwards.
pub(crate) async fn as_instance<T>(
    of: &EnrolmentOptions,
    directory: Option<&Path>,
    task: impl AsyncFnOnce(&Client) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let home = InstanceDir::of(directory)?;
    home.check_not_owned()?;
    let instance = Instance::in_home(&home.path, false)?;
    // The notes of an enrolment are about the agent's program, and there is none.
    let without_notes = Output::new(Format::Json);
    let mut run = last_run::LastRun::of(of, &instance);
    let who = identity::identity(of, &instance, &mut run, without_notes).await?;
    let outcome = task(&instance.client()?).await;
    if home.is_temporary {
        farewell(&instance, who.instance).await;
    }
    outcome
}

/// Ends the instance, if there is one. If no node answers, it ends by itself.
async fn farewell(instance: &Instance, number: u64) {
    if let (1.., Ok(client)) = (number, instance.client()) {
        let ended = client.end_instance(number, "the program has exited");
        let _ = tokio::time::timeout(FAREWELL, ended).await;
    }
}

/// The program, with the environment variables that lead to its credentials.
fn command(
    args: &RunArgs,
    instance: &Instance,
    kept: &CredentialRenewer,
    output: Output,
) -> Command {
    let mut command = Launcher::new(output).command(&args.command);
    command
        .env("CHANCERY_PROFILE", &instance.home)
        .env("CHANCERY_TOKENS", kept.tokens.directory())
        .env("CHANCERY_SOCKET", kept.socket())
        .env("SPIFFE_ENDPOINT_SOCKET", endpoint_url(kept.socket()))
        .env_remove("CHANCERY_ENROLMENT")
        .env_remove("CHANCERY_PLATFORM")
        .env_remove(RUN_VARIABLE);
    if let Some(secret) = &instance.run {
        command.env(RUN_VARIABLE, secret.as_str());
    }
    if let Some(first) = kept.tokens.first() {
        command.env("CHANCERY_TOKEN_FILE", first);
    }
    if let Some(certificate) = kept.certificate.directory() {
        command.env("CHANCERY_CERTIFICATE", certificate);
    }
    if let Some(proxy) = &kept.proxy {
        proxy.attach(&mut command);
    }
    command
}
