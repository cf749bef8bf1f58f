//! Sets up an agent for a project the first time that `chancery run` is used there. It proposes a
//! *plan*, which lists what the agent may access, and asks the user to confirm it. Later runs reuse
//! the plan.
//!
//! ```text
//! project ─┐                      ┌─ unchanged ──────────────────────────┐
//! recipe  ─┼─► the confirmed plan ┤                                      ├─► agent run --isolate
//! options ─┘                      └─ proposal ─► consent ──► set-up ─────┘
//! ```

#![forbid(unsafe_code)]

mod changes;
mod connections;
mod consent;
mod description;
mod directory;
mod ineffective;
mod keys;
mod person;
mod plan;
mod prices;
mod proposal;
mod registries;
mod removal;
mod setup;
mod state;
mod stricter_defaults;

use std::{
    env,
    ffi::OsString,
    path::{Path, PathBuf},
};

use chancery_admin::{ClusterAccess, Failure, Kind, Notes, agent::get_agent, plain::plain};
use chancery_client::v1::subject::Subject;
use chancery_supervisor::{
    IsolationOptions, check_isolation,
    outside::Writable,
    recipe::{BUILT_IN, Recipe},
    writable::recorded,
};

use self::{
    changes::SetUp,
    directory::Project,
    keys::GhToken,
    plan::{Choices, ModelChoice, RepositoryChoice},
    proposal::Proposal,
    state::ClusterState,
};

pub use self::{
    directory::repository_name, plan::Plan, removal::offer_removal, stricter_defaults::upgrade_note,
};

/// A function that returns the isolation options that the user has given or saved for the named
/// agent.
pub type IsolationOf = Box<dyn Fn(&str) -> Result<IsolationOptions, Failure> + Send + Sync>;

/// What the user asks for. `chancery run --help` describes each option.
pub struct PlanOptions {
    pub yes: bool,
    pub review: bool,
    pub agent: Option<String>,
    pub model_apis: Vec<String>,
    pub subscription: bool,
    /// The agent's daily budget, in nanodollars.
    pub budget: Option<u64>,
    pub repo: Option<String>,
    pub no_repo: bool,
    pub no_registries: bool,
    pub record_command: bool,
    pub own_agent: bool,
    /// The patterns of the branches that the agent may push to, from the user's defaults. If empty,
    /// the built-in patterns apply.
    pub branches: Vec<String>,
    /// The daily budget for all of the user's agents together, in nanodollars, from the user's
    /// defaults.
    pub total_budget: Option<u64>,
    pub isolation: IsolationOf,
    pub recipe: Option<String>,
    pub profile: Option<PathBuf>,
    pub command: Vec<OsString>,
    /// Whether the command's messages go to a terminal, so that the user can read the plan and
    /// answer a question about it.
    pub may_ask: bool,
}

/// What is needed to start the program.
pub struct Prepared {
    pub plan: Plan,
    /// The run's isolation options, including the program's recipe, which lists the settings and
    /// files that the program needs.
    pub isolation: IsolationOptions,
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
    /// The agent's name.
    agent: String,
    /// The index in `plans` of another worktree's plan that this new worktree can share.
    repository_plan: Option<usize>,
    set_up: SetUp,
    gh_token: GhToken,
    /// Whether the run may ask optional questions: it is in the foreground of a terminal, and
    /// `--yes` was not given.
    can_ask: bool,
    /// Whether the user's keys, settings files or tools have changed since they confirmed the plan,
    /// and they will be asked to confirm the changes.
    has_changes: bool,
}

/// Returns the confirmed plan for the working directory. If a new plan is needed, proposes one,
/// asks the user to confirm it, and applies it.
///
/// The `isolation` callback is called last, with the agent's name. It returns the agent's isolation
/// options, and may also save them.
pub async fn prepare(
    options: &PlanOptions,
    isolation: impl FnOnce(&str) -> Result<IsolationOptions, Failure>,
    notes: Notes,
) -> Result<Prepared, Failure> {
    let mut request = Request::read(options).await?;
    let mut plan = match request.cluster.person.clone() {
        Some(person) => person::plan(&mut request, &person, notes)?,
        None => own_plan(&mut request, notes).await?,
    };
    stricter_defaults::adopt(&request, &mut plan, notes).await?;
    setup::follow_total_budget(&request, &mut plan, notes).await?;
    if !request.is_renewed() {
        request.report_changes(&mut plan, notes)?;
        request.report_without_effect(&mut plan, notes)?;
    }
    request.report_drift(&plan, notes);
    Ok(Prepared {
        isolation: request.isolation(&plan, isolation(&plan.agent)?),
        cluster: request.cluster.access(),
        plan,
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
    let recipe = Recipe::load(name)?.ok_or_else(|| {
        Failure::usage(format_args!("there is no recipe `{name}`")).next(format_args!(
            "name one of {}, or of your own in ~/.config/chancery/recipes, without `.toml`",
            BUILT_IN.map(|it| it.0).join(", ")
        ))
    })?;
    check_recipe(&recipe)?;
    Ok(recipe)
}

/// The directories that agents can write to, or could write to in the past.
pub fn writable() -> Result<Writable, Failure> {
    writable_for(&Plan::load_all()?)
}

/// Returns the directories that agents can write to, or could in the past: the saved list, plus the
/// directories of `plans`. Those are added because the saved list can be newer than a plan.
fn writable_for(plans: &[Plan]) -> Result<Writable, Failure> {
    let mut writable = recorded()?;
    writable.add(plans.iter().flat_map(Plan::directories));
    Ok(writable)
}

/// The directories of all plans.
pub fn project_directories() -> Result<Vec<PathBuf>, Failure> {
    let plans = Plan::load_all()?;
    Ok(plans.iter().flat_map(Plan::directories).cloned().collect())
}

/// Fails if `file`, one of the user's configuration files, is a symbolic link into a directory that
/// an agent can write to.
pub fn check_own_file(file: &Path) -> Result<(), Failure> {
    if !file.is_symlink() {
        return Ok(());
    }
    let mut projects = writable()?;
    projects.add(env::current_dir());
    match projects
        .follow(file)
        .is_none_or(|it| projects.contains(&it))
    {
        true => Err(Failure::usage(format_args!(
            "`{}` is a link into a project, where an agent can change `{}`",
            file.display(),
            plain(
                &file
                    .canonicalize()
                    .unwrap_or_default()
                    .display()
                    .to_string()
            )
        ))
        .next("check the file, and replace the link with a copy")),
        false => Ok(()),
    }
}

fn check_recipe(recipe: &Recipe) -> Result<(), Failure> {
    Recipe::file_of(&recipe.name).map_or(Ok(()), |it| check_own_file(&it))
}

/// The agents of the project around the working directory.
pub fn agents_here(cluster: &ClusterAccess) -> Result<Vec<String>, Failure> {
    let profile = cluster.profile().and_then(|it| it.canonicalize().ok());
    let here = env::current_dir().unwrap_or_default();
    let mut plans = Plan::load_all()?;
    plans.retain(|it| Some(&it.profile) == profile.as_ref());
    let around = plans
        .iter()
        .flat_map(Plan::directories)
        .filter(|it| here.starts_with(it));
    let nearest = around.max().cloned();
    plans.retain(|it| nearest.as_ref().is_some_and(|nearest| it.covers(nearest)));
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
        let mut projects = writable_for(&plans)?;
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
        check_recipe(&recipe)?;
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
        let uses_gh = |plan: &Plan| {
            let is_from_gh = |it: &plan::Grant| !plan.keys_from_variables.contains(&it.connection);
            plan.covers(&project.directory) && plan.repository.as_ref().is_some_and(is_from_gh)
        };
        let gh_token = GhToken::new(projects, plans.iter().any(uses_gh));
        let mut request = Self {
            options,
            recipe,
            project,
            plans,
            cluster: ClusterState::read(options.profile.clone()).await?,
            agent: String::new(),
            repository_plan: None,
            set_up: SetUp::default(),
            gh_token,
            can_ask: options.may_ask && !options.yes && consent::has_foreground(),
            has_changes: false,
        };
        request.find_repository_plan().await?;
        request.agent = match (&request.cluster.person, request.previous()) {
            (Some(person), _) => person::choose_agent(&request, person)?,
            (_, Some(plan)) => plan.agent.clone(),
            _ => proposal::unused_name(&request).await?,
        };
        let isolation = request.with_project((options.isolation)(&request.agent)?);
        request.set_up = SetUp {
            survey: request.recipe.survey(&isolation)?,
            tools: isolation.tools(program.as_os_str()),
            isolation,
        };
        let has_changes = |plan| request.can_ask && !request.changes(plan).is_empty();
        request.has_changes = request.confirmed().is_some_and(has_changes);
        Ok(request)
    }

    /// Whether a plan is for this program, cluster and user.
    fn is_alike(&self, plan: &Plan) -> bool {
        (&plan.program, &plan.profile) == (&self.recipe.name, &self.cluster.profile)
            && plan.person.as_ref() == self.cluster.person.as_ref().map(|it| &it.id)
    }

    /// Whether this worktree may share `plan`: the plan is for the same git repository, program,
    /// cluster and user, and `--own-agent` was not given.
    fn is_of_repository(&self, plan: &Plan) -> bool {
        self.is_alike(plan)
            && plan.git_directory.is_some()
            && plan.git_directory == self.project.git_directory
            && !self.options.own_agent
    }

    /// If this git worktree has no plan, looks for one to share from another worktree of the same
    /// repository, and sets `repository_plan`. A plan is not shared if this run's options would
    /// change it.
    async fn find_repository_plan(&mut self) -> Result<(), Failure> {
        if self.previous().is_none() && self.cluster.person.is_none() {
            let plans = self
                .plans
                .iter()
                .enumerate()
                .filter(|it| self.is_of_repository(it.1));
            // Prefer the plan of the main worktree, which is the one that contains the git
            // directory.
            let is_linked = |plan: &Plan| {
                plan.git_directory.as_deref().and_then(Path::parent) != Some(&plan.directory)
            };
            self.repository_plan = plans.min_by_key(|it| is_linked(it.1)).map(|it| it.0);
            if self.unchanged().await?.is_none() {
                self.repository_plan = None;
            }
        }
        Ok(())
    }

    const fn is_joining(&self) -> bool {
        self.repository_plan.is_some()
    }

    /// Whether to rebuild the plan from the user's current keys, files and git remotes, and ask the
    /// user to confirm the whole plan. If false, the plan keeps the keys, files and remotes that
    /// the user confirmed earlier.
    fn is_renewed(&self) -> bool {
        self.confirmed().is_none() || self.options.review || self.has_changes
    }

    /// The daily budget for all of the user's agents together. `None` in a shared cluster or for a
    /// signed-in person, where the budget could also limit other users' agents.
    fn total_budget(&self) -> Option<u64> {
        let is_own = self.cluster.is_private() && self.cluster.person.is_none();
        self.options.total_budget.filter(|_| is_own)
    }

    /// The plan for this project, program and cluster.
    fn previous(&self) -> Option<&Plan> {
        let (mut plans, here) = (self.plans.iter(), &self.project.directory);
        (plans
            .clone()
            .find(|it| self.is_alike(it) && it.directory == *here))
        .or_else(|| plans.find(|it| self.is_of_repository(it) && it.covers(here)))
        .or_else(|| self.plans.get(self.repository_plan?))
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
            && (plan.grants()).all(|it| self.cluster.connection(&it.connection).is_some())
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
    let is_settled = |request: &Request<'_>| !request.has_changes && !request.is_joining();
    if let Some(plan) = request.unchanged().await?.filter(|_| is_settled(request)) {
        return Ok(plan);
    }
    check_isolation()?;
    let _lock = Plan::lock(notes)?;
    // Another terminal may have confirmed the plan meanwhile.
    *request = Request::read(request.options).await?;
    match request.unchanged().await? {
        Some(plan) if is_settled(request) => return Ok(plan),
        Some(plan) if !request.has_changes => {
            let proposal = Proposal::for_worktree(request, &plan).await?;
            consent::confirm(request, &proposal, notes)?;
            return proposal.plan.save().map(|()| proposal.plan);
        }
        _ => {}
    }
    let proposal = Proposal::make(request).await?;
    consent::confirm(request, &proposal, notes)?;
    // Scripts expect exit code 1 (`Local`), not 6 (`NeedsAttention`), if applying the plan runs
    // into a problem in the cluster. So convert the kind of failure.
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
