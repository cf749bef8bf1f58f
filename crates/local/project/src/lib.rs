//! The projects, plans and consent of `chancery run`, which sets up an agent for a project once.
//!
//! ```text
//! project ─┐                      ┌─ unchanged ──────────────────────────┐
//! recipe  ─┼─► the confirmed plan ┤                                      ├─► agent run --isolate
//! options ─┘                      └─ proposal ─► consent ──► set-up ─────┘
//! ```

#![forbid(unsafe_code)]

mod consent;
mod directory;
mod person;
mod plan;
mod proposal;
mod setup;
mod state;

use std::{
    env,
    ffi::OsString,
    path::{Path, PathBuf},
};

use chancery_admin::{ClusterAccess, Failure, Kind, Notes, agent::get_agent};
use chancery_client::api::subject::Subject;
use chancery_supervisor::{
    check_isolation, outside,
    recipe::{BUILT_IN, Recipe},
};

use self::{
    directory::Project,
    plan::{Choices, ModelChoice, RepositoryChoice},
    proposal::Proposal,
    state::ClusterState,
};

pub use self::{directory::repository_name, plan::Plan};

/// What the user asks for. `chancery run --help` describes each option.
pub struct PlanOptions {
    pub yes: bool,
    pub review: bool,
    pub agent: Option<String>,
    pub model_apis: Vec<String>,
    pub subscription: bool,
    /// In nanodollars for each day.
    pub budget: Option<u64>,
    pub repo: Option<String>,
    pub no_repo: bool,
    pub no_registries: bool,
    pub record_command: bool,
    pub recipe: Option<String>,
    pub profile: Option<PathBuf>,
    pub command: Vec<OsString>,
    /// Whether the user sees the notes on a terminal, and so can answer a question about the plan.
    pub may_ask: bool,
}

/// What is needed to start the program.
pub struct Prepared {
    pub plan: Plan,
    pub recipe: Recipe,
    pub cluster: ClusterAccess,
}

/// What a plan is made from.
struct Request<'a> {
    options: &'a PlanOptions,
    recipe: Recipe,
    project: Project,
    /// Every plan that the user has confirmed.
    plans: Vec<Plan>,
    cluster: ClusterState,
}

/// Returns the confirmed plan for the working directory.
/// A new plan is first proposed, confirmed and carried out.
pub async fn prepare(options: &PlanOptions, notes: Notes) -> Result<Prepared, Failure> {
    let mut request = Request::read(options).await?;
    let plan = match request.cluster.person.clone() {
        Some(person) => person::plan(&mut request, &person, notes)?,
        None => own_plan(&mut request, notes).await?,
    };
    request.report_base_urls(&plan, notes);
    Ok(Prepared {
        plan,
        cluster: request.cluster.access(),
        recipe: request.recipe,
    })
}

impl PlanOptions {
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
pub fn named_recipe(name: &str) -> Result<Recipe, Failure> {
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
pub fn agents_here(cluster: &ClusterAccess) -> Result<Vec<String>, Failure> {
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
    async fn read(options: &'a PlanOptions) -> Result<Self, Failure> {
        let plans = Plan::load_all()?;
        let mut projects = Vec::from_iter(plans.iter().map(|it| it.directory.clone()));
        let project = Project::find(&mut projects)?;
        let program = Path::new(
            options
                .command
                .first()
                .map_or("".as_ref(), OsString::as_os_str),
        );
        let name = program.file_name().unwrap_or_default().to_string_lossy();
        let mut recipe = match &options.recipe {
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
        let cluster = ClusterState::read(options.profile.clone()).await?;
        Ok(Self {
            options,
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
        let Some(plan) = self.confirmed().filter(|_| !self.options.review) else {
            return Ok(None);
        };
        let remote = self.remote(&plan.choices);
        let is_same = plan.choices == self.options.choices(Some(plan))
            && plan.recipe_digest == self.recipe.digest
            && (remote.is_none() || remote == plan.remote)
            && (plan.grants()).all(|it| self.cluster.registry.find(&it.connection).is_some())
            && self.cluster.has_agent(&plan.agent).await?
            && (self.options.budget.is_none()
                || self.options.budget == self.cluster.budget_of(&plan.agent).await?);
        Ok(is_same.then(|| plan.clone()))
    }

    /// The repository that the project's remote proposes, unless the user has chosen otherwise.
    fn remote(&self, choices: &Choices) -> Option<String> {
        let remote = self.project.remote(&self.cluster.git_hosts());
        remote.filter(|_| choices.repository == RepositoryChoice::Remote)
    }
}

/// The confirmed plan of an operator. A new one is proposed and carried out first.
async fn own_plan(request: &mut Request<'_>, notes: Notes) -> Result<Plan, Failure> {
    if request.options.agent.is_some() {
        return Err(Failure::usage("--agent is for people who have logged in with `chancery login`").next(
            "to run a registered agent, use `chancery agent run AGENT --isolate --recipe NAME -- PROGRAM`",
        ));
    }
    if let Some(plan) = request.unchanged().await? {
        request.report_drift(&plan, notes);
        return Ok(plan);
    }
    check_isolation()?;
    let _lock = Plan::lock(notes)?;
    // Another terminal may have confirmed the plan meanwhile.
    *request = Request::read(request.options).await?;
    if let Some(plan) = request.unchanged().await? {
        return Ok(plan);
    }
    let proposal = Proposal::make(request).await?;
    consent::confirm(request, &proposal, notes)?;
    // Scripts rely on the exit code of a failed set-up.
    (setup::apply(request, proposal, notes).await).map_err(|failure| match failure.kind {
        Kind::NeedsAttention => Failure {
            kind: Kind::Local,
            ..failure
        },
        _ => failure,
    })
}

/// The cluster's own advice is to ask somebody else, but this user has usually stopped the agent.
pub async fn with_resume_advice(failure: Failure, plan: &Plan, cluster: &ClusterAccess) -> Failure {
    let agent = &plan.agent;
    let is_stopped = async {
        let found = get_agent(&cluster.client().ok()?, agent, String::new()).await;
        let mut subjects = found.ok()?.suspensions.into_iter();
        Some(subjects.any(|it| matches!(it.subject, Some(Subject::Agent(_)))))
    };
    match plan.person.is_none()
        && failure.reason.ends_with("_SUSPENDED")
        && is_stopped.await == Some(true)
    {
        true => failure.next(format_args!(
            "to let it run again, run `chancery resume {agent} --reason TEXT`"
        )),
        false => failure,
    }
}
