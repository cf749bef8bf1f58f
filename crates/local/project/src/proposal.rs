//! Derives a plan from the recipe, the project, the environment and the cluster. It changes nothing.

use std::{collections::BTreeMap, env, os::unix::fs::MetadataExt};

use chancery_admin::{
    Failure, Notes,
    caller::who_am_i,
    connection::definition::{Definition, hosts_of, presets},
    grant::Grant as GrantText,
};
use chancery_client::{Client, api};
use chancery_supervisor::outside::first_line;
use zeroize::Zeroizing;

use crate::{
    Request,
    directory::GITHUB,
    plan::{Grant, ModelChoice, Plan, RepositoryChoice, digest},
};

/// Ten dollars.
const DEFAULT_BUDGET: u64 = 10_000_000_000;
/// The rules for a model API that the recipe does not name.
const ANY_MODEL: &str = "tool=@models(model~*)";
/// A subscription's token, which Anthropic's terms forbid others to store.
const SUBSCRIPTION_TOKEN: &str = "sk-ant-oat";

pub(crate) struct Proposal {
    pub(crate) plan: Plan,
    /// The connections to add, by their presets' name.
    pub(crate) imports: BTreeMap<String, Import>,
    /// Whether the cluster already has the agent.
    pub(crate) is_registered: bool,
    /// The daily budget in nanodollars, if the agent needs one.
    pub(crate) budget: Option<u64>,
    pub(crate) previous_budget: Option<u64>,
    /// The repository's `HOST/OWNER/NAME`, or why there is none.
    pub(crate) repository: Result<String, String>,
}

/// A key of the user's.
pub(crate) struct Import {
    pub(crate) spec: api::ConnectionSpec,
    pub(crate) host: String,
    /// Where it was found, for the user.
    pub(crate) source: String,
    pub(crate) key: Zeroizing<String>,
}

impl Proposal {
    pub(crate) async fn make(request: &Request<'_>) -> Result<Self, Failure> {
        let (previous, cluster, recipe) = (request.previous(), &request.cluster, &request.recipe);
        if let Some(client) = &cluster.client {
            check_role(client).await?;
        }
        let agent = match previous {
            Some(plan) => plan.agent.clone(),
            None => unused_name(request).await?,
        };
        let choices = request.options.choices(previous);
        let metadata = request.project.directory.metadata().ok();
        let mut proposal = Self {
            is_registered: cluster.has_agent(&agent).await?,
            previous_budget: cluster.budget_of(&agent).await?,
            plan: Plan {
                directory: request.project.directory.clone(),
                program: recipe.name.clone(),
                profile: cluster.profile.clone(),
                agent,
                git_directory: request.project.git_directory.clone(),
                identity: metadata.and_then(|it| Some((it.ino(), it.created().ok()?))),
                remote: match previous {
                    // This plan does not show the remote, so it confirms none.
                    Some(it) if choices.repository != RepositoryChoice::Remote => it.remote.clone(),
                    _ => request.project.remote(&cluster.git_hosts()),
                },
                recipe_digest: recipe.digest.clone(),
                choices,
                hosts: recipe.hosts.clone(),
                keys: previous.map(|it| it.keys.clone()).unwrap_or_default(),
                ..Plan::default()
            },
            imports: BTreeMap::new(),
            budget: None,
            repository: Err(String::new()),
        };
        proposal.add_models(request)?;
        proposal.repository = proposal.add_repository(request);
        if let (Err(why), RepositoryChoice::Named(name)) =
            (&proposal.repository, &proposal.plan.choices.repository)
        {
            return Err(Failure::usage(format_args!(
                "the repository {name} cannot be granted. {why}"
            )));
        }
        for grant in proposal.plan.grants() {
            (grant.to_string().parse::<GrantText>()).map_err(|why| {
                Failure::usage(format_args!(
                    "the recipe's rules for `{}`: {why}",
                    grant.connection
                ))
            })?;
        }
        Ok(proposal)
    }

    fn add_models(&mut self, request: &Request<'_>) -> Result<(), Failure> {
        let (recipe, program) = (&request.recipe, &request.recipe.name);
        // A key in the environment is often there for something else.
        let was_paid = request.previous().is_some_and(|it| !it.models.is_empty());
        let is_signed_in = recipe.is_signed_in() && (!was_paid || request.options.review);
        let (names, is_named) = match self.plan.choices.model.clone() {
            ModelChoice::Apis(names) => (names, true),
            ModelChoice::Automatic if !is_signed_in => {
                (recipe.models.keys().cloned().collect(), false)
            }
            _ => {
                let subscription = recipe.subscription.as_ref().ok_or_else(|| {
                    Failure::usage(format_args!(
                        "the recipe for `{program}` describes no subscription"
                    ))
                    .next("use an API key, or add `[subscription]` to your own recipe")
                })?;
                if request.options.budget.is_some() {
                    return Err(Failure::usage("a budget cannot limit your subscription")
                        .next("omit --budget, or choose an API key with --model-api"));
                }
                self.plan.hosts.extend_from_slice(&subscription.hosts);
                self.plan.choices.model = ModelChoice::Subscription;
                return Ok(());
            }
        };
        if names.is_empty() {
            return Err(Failure::usage(format_args!("no recipe names a model API for `{program}`")).next(format_args!(
                "name it before the program, as in `chancery run --model-api openai {program}`, or in \
                 ~/.config/chancery/recipes/{program}.toml"
            )));
        }
        let mut problems = Vec::new();
        for name in &names {
            match self.connection(request, name) {
                Ok(connection) => {
                    let rules = recipe.models.get(name).map_or(ANY_MODEL, String::as_str);
                    let rules = rules.to_owned();
                    self.plan.models.push(Grant { connection, rules });
                }
                Err(why) => problems.push(why),
            }
        }
        if self.plan.models.is_empty() || is_named && !problems.is_empty() {
            problems.extend((recipe.subscription.iter()).map(|_| "pass --subscription".to_owned()));
            return Err(
                Failure::usage(format_args!("there is no model key for `{program}`"))
                    .next(problems.join("; or ")),
            );
        }
        self.budget =
            Some((request.options.budget.or(self.previous_budget)).unwrap_or(DEFAULT_BUDGET));
        Ok(())
    }

    /// Finds the connection for a name or a preset, or plans to add it. An error says what to do.
    fn connection(&mut self, request: &Request<'_>, name: &str) -> Result<String, String> {
        let cluster = &request.cluster;
        if cluster.registry.find(name).is_some() {
            return Ok(name.to_owned());
        }
        let preset = preset(name)
            .ok_or_else(|| format!("name a preset such as anthropic, gemini, openai or openrouter, or add the connection `{name}` with `chancery connection add`"))?;
        let host = preset.upstreams.first().map_or("", |it| &it.host);
        if let Some(spec) = cluster.connection_for(host, name) {
            return Ok(spec.name.clone());
        }
        if !cluster.is_private() {
            return Err(format!("ask an admin to add a connection for {host}"));
        }
        if let Some(variable) = other_base_url(name, host) {
            return Err(format!(
                "unset {variable}, or add a connection for that server and name it with --model-api"
            ));
        }
        let from_gh = || {
            let arguments = ["auth", "token", "--hostname", GITHUB];
            let token = first_line("gh", &arguments, &request.recipe.projects)?;
            Some((
                "the token of `gh auth token`".to_owned(),
                Zeroizing::new(token),
            ))
        };
        let found = key_in_environment(&preset.key_variables);
        let found = found.map(|(variable, key)| (format!("{variable} from your environment"), key));
        let (source, key) =
            (found.or_else(|| (name == "github").then(from_gh)?)).ok_or_else(|| {
                format!(
                    "set {}",
                    preset.key_variables.first().map_or("its key", |it| it)
                )
            })?;
        let host = host.to_owned();
        let spec = preset.completed().spec(name)?;
        let import = Import {
            spec,
            host,
            source,
            key,
        };
        self.imports.insert(name.to_owned(), import);
        Ok(name.to_owned())
    }

    fn add_repository(&mut self, request: &Request<'_>) -> Result<String, String> {
        let name = match (self.plan.choices.repository.clone(), &self.plan.remote) {
            (RepositoryChoice::Named(name), _) => name,
            (RepositoryChoice::Nothing, _) => return Err(String::new()),
            (_, Some(remote)) => remote.clone(),
            _ if request.project.has_origin() => {
                return Err(
                    "`origin` is not at GitHub, or at a server with a connection".to_owned(),
                );
            }
            _ => return Err("The project has no remote `origin`".to_owned()),
        };
        let (host, repository) = name.split_once('/').unwrap_or_default();
        let connection = match request.cluster.connection_for(host, "github") {
            Some(spec) => spec.name.clone(),
            // The user's token goes to no host that the project has chosen.
            None if host == GITHUB && request.cluster.registry.find("github").is_none() => (self
                .connection(request, "github"))
            .map_err(|it| format!("To grant {repository}, {it}, and pass --review"))?,
            None => return Err(format!("There is no connection for {host}")),
        };
        let mut rules = format!("tool=@contribute(repo={repository})");
        for public in request
            .recipe
            .public_repositories
            .iter()
            .filter(|_| host == GITHUB)
        {
            rules = format!("{rules} tool=public.read(repo={public})");
        }
        self.plan.repository = Some(Grant { connection, rules });
        Ok(name)
    }
}

impl Request<'_> {
    /// Warns if the user's environment sends model calls to another server than the plan does.
    pub(crate) fn report_base_urls(&self, plan: &Plan, notes: Notes) {
        for name in plan.models.iter().map(|it| &it.connection) {
            let hosts = self
                .cluster
                .registry
                .spec(name)
                .map(hosts_of)
                .unwrap_or_default();
            if let Some(host) = hosts.first()
                && let Some(variable) = other_base_url(name, host)
            {
                notes.note_always(&format!(
                    "warning: {variable} does not apply, so model calls go to {host}. For another server, \
                     add a connection, and name it with --model-api"
                ));
            }
        }
    }

    /// Says where an unchanged plan lags behind the user's environment or this release's recipe.
    pub(crate) fn report_drift(&self, plan: &Plan, notes: Notes) {
        for (name, (revision, stored)) in &plan.keys {
            let connection = self.cluster.registry.find(name);
            let spec = (connection.filter(|it| it.changed_revision == *revision))
                .and_then(|it| it.spec.as_ref());
            if let Some((variable, key)) = spec.and_then(|it| key_in_environment(&it.key_variables))
                && digest(&key) != *stored
            {
                notes.note_always(&format!(
                    "{variable} differs from the stored key, which this run uses. To replace that, run: \
                     printenv {variable} | chancery connection rotate {name} --secret-file -"
                ));
            }
        }
        let is_old = |it: &Grant| {
            (self.recipe.models.get(&it.connection)).is_some_and(|new| *new != it.rules)
        };
        if plan.models.iter().any(is_old)
            || self.recipe.hosts.iter().any(|it| !plan.hosts.contains(it))
        {
            notes.note_always(&format!(
                "this release has a newer recipe. To see its plan, run: chancery run --review {}",
                plan.program
            ));
        }
    }
}

/// A preset that needs only a key.
fn preset(name: &str) -> Option<Definition> {
    let preset = presets().ok()?.remove(name)?.connection;
    let is_fixed =
        (preset.upstreams.iter()).all(|it| !it.host.is_empty() && !it.host.contains("REGION"));
    (is_fixed && preset.provider.is_empty()).then_some(preset)
}

fn key_in_environment(variables: &[String]) -> Option<(&str, Zeroizing<String>)> {
    variables.iter().find_map(|name| {
        let key = Zeroizing::new(env::var(name).ok()?.trim().to_owned());
        (!key.is_empty() && !key.starts_with(SUBSCRIPTION_TOKEN)).then_some((name.as_str(), key))
    })
}

/// A variable such as `OPENAI_BASE_URL` that names another server, to which the key then belongs.
fn other_base_url(preset: &str, host: &str) -> Option<String> {
    let variables =
        env::vars_os().filter_map(|(name, it)| name.into_string().ok().zip(it.into_string().ok()));
    let mut urls = variables.filter(|(name, url)| {
        let is_url = name.ends_with("_BASE_URL") || name.ends_with("_API_BASE");
        is_url && name.contains(&preset.to_ascii_uppercase()) && !url.is_empty()
    });
    urls.find(|(_, url)| url.split('/').nth(2) != Some(host))
        .map(|it| it.0)
}

/// Fails unless the caller may register an agent and give it grants, which a team's registrar may not.
async fn check_role(client: &Client) -> Result<(), Failure> {
    let (who, registrar) = (who_am_i(client).await?, api::Role::Registrar.into());
    let is_limited = who
        .operator
        .is_some_and(|it| match it.role_limits.is_empty() {
            true => !it.owners.is_empty(),
            false => {
                (it.role_limits.iter()).any(|it| it.role == registrar && !it.owners.is_empty())
            }
        });
    if who.roles.contains(&registrar) && !is_limited {
        return Ok(());
    }
    Err(Failure::refused(format_args!("{} may not register an agent with grants of its own", who.principal)).next(
        "run an agent that is already registered, with `chancery agent run AGENT --isolate --recipe NAME -- \
         PROGRAM`. Without the registrar role, that needs an enrolment secret in --secret",
    ))
}

/// Such as `claude-app`. An agent that exists is never adopted, because its grants were not in the plan.
async fn unused_name(request: &Request<'_>) -> Result<String, Failure> {
    let project = request.project.directory.file_name().unwrap_or_default();
    let text = format!("{} {}", request.recipe.name, project.display()).to_ascii_lowercase();
    let words = text
        .split(|it: char| !it.is_ascii_alphanumeric())
        .filter(|it| !it.is_empty());
    let base = format!("{:.40}", Vec::from_iter(words).join("-"));
    let base = Some(base.as_str())
        .filter(|it| !it.is_empty())
        .unwrap_or("agent");
    let (mut name, mut number) = (base.to_owned(), 1);
    while request.plans.iter().any(|it| it.agent == name)
        || request.cluster.has_agent(&name).await?
    {
        number += 1;
        name = format!("{base}-{number}");
    }
    Ok(name)
}
