//! `chancery run`: sets up an agent for a project, once, and runs a program as that agent.

mod defaults;

use std::{
    ffi::OsString,
    io::{self, IsTerminal},
    path::PathBuf,
    time::Duration,
};

use chancery_admin::{Failure, budget::syntax::dollars};
use chancery_project::{PlanOptions, Prepared, prepare, repository_name, with_resume_advice};
use chancery_signin::login::person::starter;
use chancery_supervisor::{EnrolmentOptions, RunOptions, describe, program::exit_like};
use clap::Args;

use self::defaults::Defaults;
use super::agent::isolation::IsolationArgs;
use crate::output::Output;

const GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Arguments of `run`.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// Accept a project's first plan without asking
    ///
    /// This option never extends a plan that you have already confirmed. If the run would need
    /// another key, grant, script or host, it warns and keeps the confirmed plan. The run refuses
    /// to start if a git remote has changed, or in a new repository inside a project that an agent
    /// has worked in.
    #[arg(long, short)]
    yes: bool,
    /// Make a new plan, without the options of the previous one
    #[arg(long)]
    review: bool,
    /// Agent to run, if you are logged in as a person and may run several [default: as last time in this
    /// project, or the agent that is named like the program]
    #[arg(long, value_name = "NAME")]
    agent: Option<String>,
    /// Connection or preset for model calls, such as `openai`; repeat for more [default: those of the
    /// recipe for which there is a connection or a key]
    #[arg(long = "model-api", value_name = "NAME", value_delimiter = ',')]
    model_apis: Vec<String>,
    /// Let the program sign in to your subscription. Its model calls are then not counted or limited
    /// [default: if you are signed in]
    #[arg(long, conflicts_with_all = ["model_apis", "budget"])]
    subscription: bool,
    /// Dollars that the agent may spend on models each day [default: 10]
    #[arg(long, value_name = "USD", value_parser = dollars)]
    budget: Option<u64>,
    /// Repository that the agent may contribute to, as OWNER/NAME or HOST/OWNER/NAME [default: the
    /// remote `origin`]
    #[arg(long, value_name = "REPOSITORY", value_parser = repository_name)]
    repo: Option<String>,
    /// Give the agent no access to a repository
    #[arg(long, conflicts_with = "repo")]
    no_repo: bool,
    /// Give this worktree an agent of its own [default: its repository's agent]
    #[arg(long)]
    own_agent: bool,
    /// Do not allow the package registries
    #[arg(long)]
    no_registries: bool,
    /// Store the program's arguments on this machine, so that your console shows them
    #[arg(long)]
    record_command: bool,
    /// Recipe to use [default: the program's name]
    #[arg(long, value_name = "NAME")]
    recipe: Option<String>,
    /// Profile directory [default: `~/chancery/profile` if it exists, or else a personal cluster]
    #[arg(long, env = "CHANCERY_PROFILE", value_name = "DIR")]
    profile: Option<PathBuf>,
    /// Program to run, and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "PROGRAM")]
    command: Vec<OsString>,
    #[command(flatten)]
    isolation: IsolationArgs,
}

pub async fn run(args: &RunArgs, output: Output) -> Result<(), Failure> {
    let defaults = Defaults::load(output.notes())?;
    let (given, access) = (args.isolation.clone(), defaults.clone());
    let options = PlanOptions {
        own_agent: args.own_agent,
        branches: defaults.branches.clone(),
        total_budget: defaults.total_budget,
        isolation: Box::new(move |agent| access.add_to(given.preview(agent)?)),
        yes: args.yes,
        review: args.review,
        agent: args.agent.clone(),
        model_apis: args.model_apis.clone(),
        subscription: args.subscription,
        budget: args.budget,
        repo: args.repo.clone(),
        no_repo: args.no_repo,
        no_registries: args.no_registries,
        record_command: args.record_command,
        recipe: args.recipe.clone(),
        profile: args.profile.clone(),
        command: args.command.clone(),
        may_ask: io::stderr().is_terminal() && !output.is_json(),
    };
    let isolation =
        |agent: &str| defaults.add_to(args.isolation.options(Some(agent), output.notes())?);
    let Prepared {
        plan,
        isolation,
        cluster,
    } = prepare(&options, isolation, output.notes()).await?;
    chancery_devcluster::personal::follow_network(&cluster, output.notes()).await?;
    let recipe = isolation.recipe.as_ref();
    let command = recipe.map_or_else(|| args.command.clone(), |it| it.complete(&args.command));
    // Tell the user to resume the session through `chancery run`. The program may print its own
    // resume command, but that would not find the session, which is stored in the agent's home
    // directory instead of the user's.
    let resume = recipe.filter(|it| {
        !it.resume.is_empty() && io::stdin().is_terminal() && io::stdout().is_terminal()
    });
    let resume = resume.map(|it| {
        format!(
            "To continue a session, run `chancery run {} {}`.",
            it.name, it.resume
        )
    });
    let options = RunOptions {
        enrolment: EnrolmentOptions {
            agent: Some(plan.agent.clone()),
            secret: None,
            identity_provider: None,
            token_command: None,
            description: describe(None, command.first()),
            shares_key: true,
            is_isolated: true,
            is_saved: false,
            has_program: true,
            starter: Some(starter(&cluster)?),
            reason: String::new(),
            cluster,
        },
        command,
        dir: None,
        dns_names: Vec::new(),
        exclusive: false,
        token_files: true,
        allowed_keys: Vec::new(),
        proxy: true,
        isolation: Some(isolation),
        summary: io::stderr().is_terminal(),
        records_command: plan.choices.records_command,
        is_subscription: plan.is_subscription(),
        terminate_on_suspension: true,
        grace_period: GRACE_PERIOD,
        json_errors: output.is_json(),
    };
    match chancery_supervisor::run(&options, output.notes()).await {
        Ok(status) => {
            resume.iter().for_each(|it| output.note(it));
            exit_like(status)
        }
        Err(error) => {
            Err(with_resume_advice(error.into(), &plan, &options.enrolment.cluster).await)
        }
    }
}
