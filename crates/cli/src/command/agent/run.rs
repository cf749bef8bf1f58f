//! `agent run`: runs a program as an instance of an agent.

use std::{
    ffi::OsString,
    io::{self, IsTerminal},
    path::PathBuf,
};

use chancery_admin::{ClusterAccess, Failure, Notes, time::DurationArg};
use chancery_project::{named_recipe, project_directories};
use chancery_signin::login::person::starter;
use chancery_supervisor::{
    EnrolmentOptions, HostPattern, IsolationOptions, RunOptions, describe, program::exit_like,
};
use clap::{Arg, Args, ValueEnum};

use super::isolation::{HEADING, IsolationArgs, saved_file};
use crate::{cluster_args::ClusterArgs, output::Output, write_args::ReasonArgs};

/// Arguments of `agent run`.
#[derive(Debug, Clone, Args)]
#[command(mut_args = require_isolation)]
pub struct RunArgs {
    /// Agent name, such as `billing`, or its full SPIFFE ID. Optional with --platform, because the
    /// identity provider's token determines the agent
    #[arg(required_unless_present = "platform")]
    agent: Option<String>,
    /// Enrolment secret file, created by `chancery agent secret` [default: create a secret
    /// automatically, which requires the registrar role or a person's login]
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
    /// By default, a token is minted for every grant before the program starts. The grant
    /// counts as used once its file is opened. With this option, only the tokens that the program
    /// requests are minted.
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
    /// That happens with --terminate-on-suspension, when a person's run is stopped or loses its
    /// person, when the operator who started the run is removed, and when the instance cannot enrol
    /// again without a new secret.
    #[arg(long, value_name = "DURATION", default_value = "10s")]
    grace_period: DurationArg,
    /// When to end with a summary of changes, refusals and cost on standard error. It can delay the
    /// exit by up to five seconds
    #[arg(
        long,
        value_name = "WHEN",
        value_enum,
        default_value = "auto",
        conflicts_with = "no_proxy"
    )]
    summary: When,
    /// Store the program's arguments on this machine, so that your console shows them
    #[arg(long)]
    record_command: bool,
    /// Text that tells operators where the instance runs [default: the host name, program name and
    /// process ID]
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Program to run, and its arguments, after `--`
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    #[command(flatten)]
    write: ReasonArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Run the program in a sandbox, where it reaches only what it was granted (Linux)
    ///
    /// The working directory is writable, the system is read-only, and the agent has its own home
    /// directory. Your profiles, your other credentials and most environment variables are hidden.
    /// Blocked hosts are reported, and `chancery agent update-run` can allow them. The agent's saved options apply too.
    #[arg(long, conflicts_with = "no_proxy", help_heading = HEADING)]
    isolate: bool,
    /// Bring along your instructions and settings for this coding agent, and allow its recipe's hosts
    ///
    /// As under `chancery run`, an exhausted budget then answers every client with status 402.
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    recipe: Option<String>,
    #[command(flatten)]
    isolation: IsolationArgs,
}

fn require_isolation(option: Arg) -> Arg {
    match option.get_id().as_str() {
        "save_isolation" => option.requires("isolate").requires("agent"),
        "isolate" | "allow_env" => option,
        _ if option.get_help_heading() == Some(HEADING) => option.requires("isolate"),
        _ => option,
    }
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum When {
    /// If standard error is a terminal
    Auto,
    /// Also in logs and pipes
    Always,
    /// List only blocked hosts
    Never,
}

impl RunArgs {
    fn enrolment_options(&self) -> Result<EnrolmentOptions, Failure> {
        let is_interactive = self.secret.is_none() && self.platform.is_none();
        Ok(EnrolmentOptions {
            starter: is_interactive.then(|| starter(&self.cluster)).transpose()?,
            is_saved: self.dir.is_some(),
            agent: self.agent.clone(),
            secret: self.secret.clone(),
            identity_provider: self.platform.clone(),
            token_command: self.token_command.clone(),
            description: describe(self.description.as_ref(), self.command.first()),
            shares_key: true,
            has_program: true,
            is_isolated: self.isolate,
            reason: self.write.reason().to_owned(),
            cluster: ClusterAccess::clone(&self.cluster),
        })
    }

    fn isolation_options(&self, notes: Notes) -> Result<Option<IsolationOptions>, Failure> {
        let agent = self.agent.as_deref();
        if !self.isolate {
            if agent.and_then(saved_file).is_some_and(|it| it.exists()) {
                notes.note_always("warning: the agent has saved isolation options, but this run is not isolated: pass --isolate");
            }
            return Ok(None);
        }
        let mut options = self.isolation.options(agent, notes)?;
        if let Some(name) = &self.recipe {
            let recipe = named_recipe(name)?;
            (options.hosts).extend(recipe.hosts.iter().flat_map(|it| it.parse::<HostPattern>()));
            options.recipe = Some(recipe);
            options.projects = project_directories()?;
        }
        Ok(Some(options))
    }
}

pub async fn run(args: &RunArgs, output: Output) -> Result<(), Failure> {
    let isolation = args.isolation_options(output.notes())?;
    let recipe = isolation.as_ref().and_then(|it| it.recipe.as_ref());
    let options = RunOptions {
        enrolment: args.enrolment_options()?,
        command: recipe.map_or_else(|| args.command.clone(), |it| it.complete(&args.command)),
        dir: args.dir.clone(),
        dns_names: args.dns_names.clone(),
        exclusive: args.exclusive,
        token_files: !args.no_token_files,
        proxy: !args.no_proxy,
        allowed_keys: args.isolation.allowed_variables()?.to_vec(),
        summary: match args.summary {
            When::Auto => !args.no_proxy && io::stderr().is_terminal(),
            When::Always => true,
            When::Never => false,
        },
        terminate_on_suspension: args.terminate_on_suspension,
        grace_period: args.grace_period.0,
        isolation,
        records_command: args.record_command,
        is_subscription: false,
        json_errors: output.is_json(),
    };
    exit_like(chancery_supervisor::run(&options, output.notes()).await?)
}
