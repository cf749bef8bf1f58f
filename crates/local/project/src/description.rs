//! Formats a plan as the text that the user is asked to confirm.

use std::{
    collections::BTreeSet,
    env, mem,
    path::{Path, PathBuf},
};

use chancery_admin::plain::plain;
use chancery_budget::Unit;
use chancery_supervisor::{recipe::short, visible_secrets};

use crate::{Request, plan::digest, proposal::Proposal};

/// The width at which the text beside a label is wrapped. A longer word is not broken.
const WIDTH: usize = 84;
const MAX_HIDDEN_LISTED: usize = 12;
/// The closing paragraph of the plan that the user is asked to confirm. It gives only examples of
/// what is unavailable in the sandbox, because Chancery cannot know which other files the program
/// would have read.
const CLEAN_MACHINE: &str = "\
The agent works on a clean machine: it gets the system's software and what this plan lists.
Everything else stays outside, such as instructions in parent directories, saved memory, plugins,
MCP servers, your organization's managed settings, the clipboard and local ports. To let in a file,
a variable, a port or a host, pass --allow-read, --allow-env, --allow-port or --allow-host.";

/// The rows of a plan's description, each a label and its text.
#[derive(Default)]
struct Rows(Vec<(&'static str, String)>);

impl Rows {
    fn add(&mut self, label: &'static str, text: impl Into<String>) {
        self.0.push((label, text.into()));
    }

    fn list(&mut self, label: &'static str, items: impl IntoIterator<Item: AsRef<str>>) {
        let items = Vec::from_iter(items.into_iter().map(|it| it.as_ref().to_owned()));
        if !items.is_empty() {
            self.add(label, items.join(", "));
        }
    }

    fn sentences(&mut self, mut label: &'static str, sentences: impl IntoIterator<Item = String>) {
        for sentence in sentences {
            self.add(mem::take(&mut label), sentence);
        }
    }

    fn text(&self) -> String {
        let mut lines: Vec<(&str, String)> = Vec::new();
        for (label, text) in &self.0 {
            let first = lines.len();
            for word in plain(text).split_whitespace() {
                let is_first = lines.len() == first;
                match lines
                    .last_mut()
                    .filter(|it| !is_first && it.1.len() + word.len() < WIDTH)
                {
                    Some((_, line)) => line.extend([" ", word]),
                    None => lines.push((if is_first { label } else { "" }, word.to_owned())),
                }
            }
        }
        String::from_iter(
            lines
                .iter()
                .map(|(label, text)| format!("  {label:12} {text}\n")),
        )
    }
}

pub(crate) fn describe(request: &Request<'_>, proposal: &Proposal) -> String {
    let (plan, program) = (&proposal.plan, &proposal.plan.program);
    let mut rows = Rows::default();
    add_model(&mut rows, request, proposal);
    add_repository(&mut rows, request, proposal);
    let dollars = |it| Unit::Nanodollars.exact(it);
    if let Some(budget) = proposal.budget {
        let total = request
            .total_budget()
            .map(|it| format!(", and {} for all of your agents", dollars(it)));
        rows.add(
            "Budget",
            format!("{} a day{}", dollars(budget), total.unwrap_or_default()),
        );
    }
    if plan.has_fallback_price {
        rows.add("", "Unknown models count as the most expensive known one");
    }
    let (registries, differences) = request.ask_tools(plan);
    add_set_up(&mut rows, request, proposal, &registries);
    let claim = add_secrets(&mut rows, request, proposal);
    rows.list("Left out", &request.set_up.survey.left_out);
    if request.set_up.survey.has_refused_link {
        rows.add(
            "",
            "If you made such a link yourself, pass its target to --allow-read",
        );
    }
    rows.sentences("Differs", differences);
    rows.sentences("No effect", request.without_effect(&BTreeSet::new()));
    let mut cluster = match (&request.cluster.client, proposal.imports().next()) {
        (None, None) => {
            "Chancery runs in the background while you use it, as your personal cluster."
        }
        (None, Some(_)) => "Your keys go to a personal cluster in the background.",
        (_, Some(_)) => "Your keys go to the cluster's gateway.",
        _ => "",
    }
    .to_owned();
    if let Some(claim) = claim.filter(|_| proposal.imports().next().is_some()) {
        cluster = format!("{cluster} {program} {claim}.");
    }
    cluster.extend((!cluster.is_empty()).then_some("\n\n"));
    format!(
        "{program} will run isolated, as the agent {}:\n\n{}\n{cluster}{CLEAN_MACHINE}",
        plan.agent,
        rows.text()
    )
}

fn add_model(rows: &mut Rows, request: &Request<'_>, proposal: &Proposal) {
    let (plan, recipe) = (&proposal.plan, &request.recipe);
    for payer in plan.models.iter().filter_map(|it| proposal.payer(it)) {
        rows.add(
            "Model",
            format!("{}, with {}", payer.host, payer.description),
        );
    }
    if let Some(subscription) = recipe
        .subscription
        .as_ref()
        .filter(|_| plan.is_subscription())
    {
        rows.add(
            "Model",
            format!(
                "Your subscription. Sign in once inside: {}",
                subscription.sign_in
            ),
        );
        rows.add(
            "",
            "Its calls are not counted, limited or recorded. For an API key, pass --model-api",
        );
    } else if recipe.is_signed_in() {
        rows.add(
            "",
            "This key is billed, although you are signed in. To avoid that, pass --subscription",
        );
    }
}

fn add_repository(rows: &mut Rows, request: &Request<'_>, proposal: &Proposal) {
    let plan = &proposal.plan;
    match (
        &proposal.repository,
        plan.repository.as_ref().and_then(|it| proposal.payer(it)),
    ) {
        _ if plan.person.is_some() => {
            rows.add(
                "Access",
                "What both you and the agent may do. Calls and costs are recorded as yours",
            );
        }
        (Ok(name), Some(payer)) => {
            rows.add("Repository", format!("{name}, with {}", payer.description));
            let branches = if plan.branches.is_empty() {
                "agent/*".to_owned()
            } else {
                plan.branches.join(", ")
            };
            rows.add(
                "",
                format!("Read, comment, push to {branches} and open pull requests, but not merge"),
            );
        }
        (why, _) => rows.add(
            "Repository",
            format!("None. {}", why.as_ref().unwrap_or_else(|it| it)),
        ),
    }
    let is_granted = |name: &&String| (plan.repository.iter()).any(|it| it.rules.contains(*name));
    for name in request.recipe.public_repositories.iter().filter(is_granted) {
        rows.add("", format!("Download from the public {name}"));
    }
    if let Some(name) = &plan.upstream {
        rows.add(
            "Upstream",
            format!("{name}: read, and open pull requests from a fork"),
        );
    }
}

fn add_set_up(rows: &mut Rows, request: &Request<'_>, proposal: &Proposal, registries: &[&str]) {
    let (plan, set_up) = (&proposal.plan, &request.set_up);
    let (isolation, survey) = (&set_up.isolation, &set_up.survey);
    let paths = |paths: &[PathBuf]| BTreeSet::from_iter(paths.iter().map(|it| short(it)));
    rows.list("Registries", registries);
    if !registries.is_empty() {
        rows.add("", "Downloads only");
    }
    rows.list(
        "Other hosts",
        plan.hosts
            .iter()
            .cloned()
            .chain(isolation.hosts.iter().map(ToString::to_string)),
    );
    let (project, git_directory) = (
        &request.project.directory,
        request.project.git_directory.clone(),
    );
    let mut writable = [std::slice::from_ref(project), &isolation.writable].concat();
    writable.extend(git_directory.filter(|it| !it.starts_with(project)));
    rows.list("Writes", paths(&writable));
    if *project != plan.directory {
        let shared = short(&plan.directory);
        rows.add(
            "",
            format!("It shares its budget and home with {shared}. To avoid that, pass --own-agent"),
        );
    }
    let with_target = |name: String, real: &Path| match short(real) {
        real if real == name => name,
        real => format!("{name} ({real})"),
    };
    let reads = survey
        .reads
        .iter()
        .map(|name| match survey.sources.get(name) {
            Some(real) => with_target(name.clone(), real),
            None => name.clone(),
        });
    let followed = (survey.followed.iter()).map(|(path, real)| with_target(short(path), real));
    rows.list(
        "Reads",
        reads.chain(followed).chain(paths(&isolation.readable)),
    );
    let tools = &set_up.tools;
    rows.list("Tools", tools.shared.iter().chain(&tools.shared_elsewhere));
    let of_recipe = survey.variables.iter().map(|it| &it.0);
    let variables = (isolation.variables.iter().chain(&tools.variables)).chain(of_recipe);
    rows.list("Variables", BTreeSet::from_iter(variables));
}

/// Adds rows that list the hidden files, and the secrets that the program can read. Returns a
/// phrase for the plan's text that says how the user's API keys are protected from the program,
/// such as "never sees them". Returns `None` if the program can read a stored API key.
fn add_secrets(
    rows: &mut Rows,
    request: &Request<'_>,
    proposal: &Proposal,
) -> Option<&'static str> {
    let (isolation, survey) = (&request.set_up.isolation, &request.set_up.survey);
    let spec = proposal.sandbox(request);
    let imports = Vec::from_iter(proposal.imports().flat_map(|it| &it.import));
    let found = visible_secrets(&spec);

    let mut hidden = Vec::from_iter(found.hidden.iter().map(|it| short(it)));
    if let more @ 2.. = hidden.len().saturating_sub(MAX_HIDDEN_LISTED) {
        hidden.splice(MAX_HIDDEN_LISTED.., [format!("and {more} more")]);
    }
    rows.list("Hidden", hidden);

    // Do not list the environment variables that hold the API keys of the plan's connections as
    // readable secrets. In the sandbox they contain only placeholder keys.
    let grants = proposal.plan.grants();
    let stored = grants.flat_map(|it| request.cluster.registry.spec(&it.connection));
    let specs = stored.chain(imports.iter().map(|it| &it.0));
    let replaced = Vec::from_iter(specs.flat_map(|it| &it.key_variables));
    let variables = env::vars_os().filter(|(name, value)| {
        isolation.passes(name)
            && !replaced.iter().any(|it| name == it.as_str())
            && value
                .to_str()
                .is_some_and(|text| spec.key_digests.contains(&digest(text.trim())))
    });
    let variables = variables.map(|(name, _)| name.display().to_string());
    let exposed = Vec::from_iter(found.api_keys.iter().map(|it| short(it)).chain(variables));
    if !exposed.is_empty() {
        rows.add(
            "Warning",
            format!(
                "The program can read your API key in {}. Remove the key there, or pass a file to --hide",
                exposed.join(", ")
            ),
        );
    }
    let possible = found.possible.iter().map(|it| short(it));
    let possible = BTreeSet::from_iter(possible.chain(survey.secrets.clone()));
    if !possible.is_empty() {
        rows.list("Secrets", possible);
        rows.add(
            "",
            "The program can read these. To prevent that, pass --hide",
        );
    }
    exposed.is_empty().then_some(match found.is_partial {
        true => "gets placeholders.\nThe largest shared files were not searched for your keys",
        false => "never sees them",
    })
}
