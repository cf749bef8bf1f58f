//! `chancery run`: sets up an agent for a project, once, and runs a program as that agent.
//!
//! ```text
//! project ─┐                      ┌─ unchanged ──────────────────────────┐
//! recipe  ─┼─► the confirmed plan ┤                                      ├─► agent run --isolate
//! options ─┘                      └─ proposal ─► question ─► set-up ─────┘
//! ```

mod person;
mod plan;
mod project;
mod proposal;
mod question;
mod setup;
mod state;

use std::{
    env,
    ffi::OsString,
    io::{self, IsTerminal},
    path::{Path, PathBuf},
    time::Duration,
};

use chancery_admin::{ClusterAccess, Failure, budget::syntax::dollars};
use chancery_signin::login::person::starter;
use chancery_supervisor::{
    EnrolmentOptions, HostPattern, RunOptions, check_isolation, describe, outside,
    program::exit_like,
    recipe::{BUILT_IN, Recipe},
};
use clap::Args;

use self::{
    plan::{Choices, ModelChoice, Plan, RepositoryChoice},
    project::{Project, repository_name},
    proposal::Proposal,
    state::ClusterState,
};
use super::agent::isolation::IsolationArgs;
use crate::output::Output;

const GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Arguments of `run`.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// Accept a first plan without a question
    ///
    /// This never widens a plan that you have confirmed. It also refuses a changed git remote, and a new
    /// repository inside a project that an agent has worked in.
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

/// What a plan is made from.
struct Request<'a> {
    args: &'a RunArgs,
    recipe: Recipe,
    project: Project,
    /// Every plan that the user has confirmed.
    plans: Vec<Plan>,
    cluster: ClusterState,
}

impl RunArgs {
    /// These options, and for the others those of the previous plan.
    fn choices(&self, previous: Option<&Plan>) -> Choices {
        let previous = previous.filter(|_| !self.review);
        let mut choices = previous.map(|it| it.choices.clone()).unwrap_or_default();
        if self.subscription {
            choices.model = ModelChoice::Subscription;
        } else if !self.model_apis.is_empty() {
            choices.model = ModelChoice::Apis(self.model_apis.clone());
        }
        if let Some(name) = &self.repo {
            choices.repository = RepositoryChoice::Named(name.clone());
        } else if self.no_repo {
            choices.repository = RepositoryChoice::Nothing;
        }
        choices.has_no_registries |= self.no_registries;
        choices.records_command |= self.record_command;
        choices
    }
}

/// The recipe that an option names.
pub(super) fn named_recipe(name: &str) -> Result<Recipe, Failure> {
    let mut recipe = Recipe::load(name)?.ok_or_else(|| {
        Failure::usage(format_args!("there is no recipe `{name}`")).next(format_args!(
            "name one of {}, or of your own in ~/.config/chancery/recipes, without `.toml`",
            BUILT_IN.map(|it| it.0).join(", ")
        ))
    })?;
    let projects = Plan::load_all()?.into_iter().map(|it| it.directory);
    guard(&mut recipe, projects.chain(env::current_dir()).collect())?;
    Ok(recipe)
}

/// Tells the recipe where agents can write, and refuses it if its own file is linked to such a place.
fn guard(recipe: &mut Recipe, projects: Vec<PathBuf>) -> Result<(), Failure> {
    if let Some(file) = Recipe::file_of(&recipe.name).filter(|it| it.is_symlink()) {
        let real = outside::follow(&file, &projects);
        if real.is_none_or(|real| projects.iter().any(|it| real.starts_with(it))) {
            return Err(Failure::usage(format_args!(
                "`{}` is a link into a project, where an agent can change it",
                file.display()
            ))
            .next("check the recipe, and replace the link with a copy"));
        }
    }
    recipe.projects = projects;
    Ok(())
}

/// The agents of the project around the working directory.
pub(super) fn agents_here(cluster: &ClusterAccess) -> Result<Vec<String>, Failure> {
    let profile = cluster.profile().and_then(|it| it.canonicalize().ok());
    let here = env::current_dir().unwrap_or_default();
    let mut plans = Plan::load_all()?;
    plans.retain(|it| Some(&it.profile) == profile.as_ref() && here.starts_with(&it.directory));
    let nearest = plans.iter().map(|it| it.directory.clone()).max();
    plans.retain(|it| Some(&it.directory) == nearest.as_ref());
    match plans.is_empty() {
        true => Err(Failure::usage(
            "no agent was named, and `chancery run` has none for this directory",
        )
        .next("run `chancery stop AGENT`; `chancery agent list` shows the agents")),
        false => Ok(plans.into_iter().map(|it| it.agent).collect()),
    }
}

impl<'a> Request<'a> {
    async fn read(args: &'a RunArgs) -> Result<Self, Failure> {
        let plans = Plan::load_all()?;
        let mut projects = Vec::from_iter(plans.iter().map(|it| it.directory.clone()));
        let project = Project::find(&mut projects)?;
        let program = Path::new(
            args.command
                .first()
                .map_or("".as_ref(), OsString::as_os_str),
        );
        let name = program.file_name().unwrap_or_default().to_string_lossy();
        let mut recipe = match &args.recipe {
            Some(name) => named_recipe(name)?,
            None => Recipe::load(&name)?.unwrap_or_default(),
        };
        if recipe.name.is_empty() {
            recipe.name = name.into_owned();
        }
        guard(&mut recipe, projects)?;
        let path = env::var_os("PATH").unwrap_or_default();
        let is_installed = match program.components().count() {
            1 => env::split_paths(&path).any(|it| it.join(program).is_file()),
            _ => program.is_file(),
        };
        if !is_installed {
            return Err(Failure::usage(format_args!(
                "the program `{}` was not found",
                program.display()
            ))
            .next("install it, or give its path"));
        }
        let cluster = ClusterState::read(args.profile.clone()).await?;
        Ok(Self {
            args,
            recipe,
            project,
            plans,
            cluster,
        })
    }

    /// The plan for this project, program and cluster.
    fn previous(&self) -> Option<&Plan> {
        self.plans.iter().find(|it| {
            (&it.directory, &it.program, &it.profile)
                == (
                    &self.project.directory,
                    &self.recipe.name,
                    &self.cluster.profile,
                )
                && it.person.as_ref() == self.cluster.person.as_ref().map(|it| &it.id)
        })
    }

    /// The previous plan, if it was carried out. Otherwise the next one is a first plan again.
    fn confirmed(&self) -> Option<&Plan> {
        (self.previous()).filter(|it| it.is_complete && self.cluster.client.is_some())
    }

    /// The previous plan, if nothing calls for a new one.
    async fn unchanged(&self) -> Result<Option<Plan>, Failure> {
        let Some(plan) = self.confirmed().filter(|_| !self.args.review) else {
            return Ok(None);
        };
        let remote = self.remote(&plan.choices);
        let is_same = plan.choices == self.args.choices(Some(plan))
            && plan.recipe_digest == self.recipe.digest
            && (remote.is_none() || remote == plan.remote)
            && (plan.grants()).all(|it| self.cluster.registry.find(&it.connection).is_some())
            && self.cluster.has_agent(&plan.agent).await?
            && (self.args.budget.is_none()
                || self.args.budget == self.cluster.budget_of(&plan.agent).await?);
        Ok(is_same.then(|| plan.clone()))
    }

    /// The repository that the project's remote proposes, unless the user has chosen otherwise.
    fn remote(&self, choices: &Choices) -> Option<String> {
        let remote = self.project.remote(&self.cluster.git_hosts());
        remote.filter(|_| choices.repository == RepositoryChoice::Remote)
    }
}

/// The confirmed plan of an operator. A new one is proposed and carried out first.
async fn own_plan(request: &mut Request<'_>, output: Output) -> Result<Plan, Failure> {
    if request.args.agent.is_some() {
        return Err(Failure::usage("--agent is for people who have logged in with `chancery login`").next(
            "to run a registered agent, use `chancery agent run AGENT --isolate --recipe NAME -- PROGRAM`",
        ));
    }
    if let Some(plan) = request.unchanged().await? {
        request.report_drift(&plan, output);
        return Ok(plan);
    }
    check_isolation()?;
    let _lock = Plan::lock(output)?;
    // Another terminal may have confirmed the plan meanwhile.
    *request = Request::read(request.args).await?;
    if let Some(plan) = request.unchanged().await? {
        return Ok(plan);
    }
    let proposal = Proposal::make(request).await?;
    question::confirm(request, &proposal, output)?;
    setup::apply(request, proposal, output).await
}

pub async fn run(args: &RunArgs, output: Output) -> Result<(), Failure> {
    let mut request = Request::read(args).await?;
    let plan = match request.cluster.person.clone() {
        Some(person) => person::plan(&mut request, &person, output)?,
        None => own_plan(&mut request, output).await?,
    };
    let mut isolation = args.isolation.options(Some(&plan.agent), output.notes())?;
    (isolation.hosts).extend(plan.all_hosts().flat_map(|it| it.parse::<HostPattern>()));
    if env::current_dir().is_ok_and(|it| it != plan.directory) {
        isolation.writable.push(plan.directory.clone());
    }
    request.report_base_urls(&plan, output);
    let command = request.recipe.complete(&args.command);
    isolation.recipe = Some(request.recipe);
    let options = RunOptions {
        enrolment: EnrolmentOptions {
            agent: Some(plan.agent.clone()),
            secret: None,
            platform: None,
            description: describe(None, command.first()),
            shares_key: true,
            is_isolated: true,
            is_saved: false,
            starter: Some(starter(&request.cluster.access())?),
            reason: String::new(),
            cluster: request.cluster.access(),
        },
        command,
        dir: None,
        dns_names: Vec::new(),
        exclusive: false,
        token_files: true,
        proxy: true,
        isolation: Some(isolation),
        summary: io::stderr().is_terminal(),
        records_command: plan.choices.records_command,
        is_subscription: plan.is_subscription(),
        terminate_on_suspension: true,
        grace_period: GRACE_PERIOD,
        json_errors: output.is_json(),
    };
    let ended = chancery_supervisor::run(&options, output.notes()).await;
    exit_like(ended.map_err(|it| with_resume_advice(it.into(), &plan))?)
}

/// The cluster's own advice is to ask somebody else, but this user has usually stopped the agent.
fn with_resume_advice(failure: Failure, plan: &Plan) -> Failure {
    let agent = &plan.agent;
    match plan.person.is_none()
        && failure.reason.ends_with("_SUSPENDED")
        && failure.message.contains(agent)
    {
        true => failure.next(format_args!(
            "to let it run again, run `chancery resume {agent} --reason TEXT`"
        )),
        false => failure,
    }
}
