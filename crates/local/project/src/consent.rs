//! Shows a proposal, and decides whether the user's answer or `--yes` confirms it.

use std::{
    env,
    fs::File,
    io::{BufRead, BufReader, Write},
    path::{Path, PathBuf},
};

use chancery_admin::{Failure, Notes, connection::definition::host_of, plain::plain};
use chancery_budget::Unit;
use chancery_machine::stderr;
use rustix::termios::{QueueSelector, tcflush};

use crate::{
    Request,
    plan::{Grant, Plan, RepositoryChoice},
    proposal::Proposal,
};

pub(crate) fn confirm(
    request: &Request<'_>,
    proposal: &Proposal,
    notes: Notes,
) -> Result<(), Failure> {
    let doubt = suspicion(request, &proposal.plan).or_else(|| widening(request, proposal));
    if doubt.is_none() && request.confirmed().is_some() && !request.options.review {
        return Ok(());
    }
    notes.note(&describe(request, proposal));
    let terminal = File::options().read(true).write(true).open("/dev/tty").ok();
    let terminal = terminal.filter(|_| request.options.may_ask);
    let again = "run the command on a terminal, without --yes, and check the plan";
    let mut terminal = match (doubt, request.options.yes, terminal) {
        (None, true, _) => return Ok(()),
        (None, false, None) => {
            return Err(Failure::usage(
                "the plan needs your confirmation, and there is no terminal",
            )
            .next("to accept it, add --yes before the program's name"));
        }
        (Some(doubt), true, _) | (Some(doubt), _, None) => {
            return Err(Failure::refused(format_args!("{doubt}. Nothing was changed")).next(again));
        }
        (doubt, false, Some(terminal)) => {
            doubt
                .iter()
                .for_each(|it| notes.note(&format!("Note: {it}.")));
            terminal
        }
    };

    stderr::flush();
    // What was typed earlier, or what a program made the terminal send, is no answer.
    let _ = tcflush(&terminal, QueueSelector::IFlush);
    let mut answer = String::new();
    (write!(terminal, "Continue? [y/N] "))
        .and_then(|()| BufReader::new(terminal).read_line(&mut answer))
        .map_err(Failure::local)?;
    match &*answer.trim().to_ascii_lowercase() {
        "y" | "yes" => Ok(()),
        _ => Err(
            Failure::refused("the plan was declined, and nothing was changed")
                .next("`chancery run --help` lists the options that change the plan"),
        ),
    }
}

/// Why an agent may have chosen this plan's directory or repository.
fn suspicion(request: &Request<'_>, plan: &Plan) -> Option<String> {
    // The shell's path shows a link that leads out of a project.
    let here = [
        env::current_dir().ok(),
        env::var_os("PWD").map(PathBuf::from),
    ];
    let real = here.first().cloned().flatten();
    let here = Vec::from_iter(
        here.into_iter()
            .flatten()
            .filter(|it| it.canonicalize().ok() == real),
    );
    let is_new = request
        .plans
        .iter()
        .all(|it| it.directory != plan.directory);
    let is_around = |known: &&Plan| here.iter().any(|it| it.starts_with(&known.directory));
    if let Some(known) = request.plans.iter().find(is_around).filter(|_| is_new) {
        return Some(format!(
            "an agent has worked in {}, and could have made this a separate project",
            short(&known.directory)
        ));
    }
    let remote =
        (plan.remote.as_ref()).filter(|_| plan.choices.repository == RepositoryChoice::Remote)?;
    let is_related = |known: &&Plan| {
        known.directory == plan.directory
            || plan.identity.is_some() && known.identity == plan.identity
            || (plan.git_directory.as_ref()).is_some_and(|it| {
                known.git_directory.as_ref() == Some(it) || it.starts_with(&known.directory)
            })
    };
    let related = Vec::from_iter(request.plans.iter().filter(is_related));
    let own = (request.previous()).filter(|it| it.choices.repository == RepositoryChoice::Remote);
    let own = own.map(|it| vec![it]);
    let changed = own
        .unwrap_or(related)
        .into_iter()
        .find(|it| it.remote.as_ref() != Some(remote))?;
    Some(format!(
        "the remote `origin` has changed from {} to {remote}. An agent could have done that",
        changed.remote.as_deref().unwrap_or("none")
    ))
}

/// What the proposal adds to the previous plan.
fn widening(request: &Request<'_>, proposal: &Proposal) -> Option<String> {
    let (previous, plan) = (request.confirmed()?, &proposal.plan);
    let grants = plan
        .grants()
        .filter(|it| !previous.grants().any(|held| held == *it));
    let hosts = plan
        .all_hosts()
        .filter(|it| !previous.all_hosts().any(|held| held == *it));
    let mut added = Vec::from_iter(
        grants
            .map(|it| format!("`{it}`"))
            .chain(hosts.map(str::to_owned)),
    );
    let is_raised =
        proposal.previous_budget.is_some() && proposal.budget > proposal.previous_budget;
    for (applies, what) in [
        (is_raised, "a higher budget"),
        (
            previous.agent != plan.agent && request.options.agent.is_none(),
            "another agent",
        ),
        (
            request.options.review,
            "any of its grants that were removed since",
        ),
        (
            previous.recipe_digest != plan.recipe_digest,
            "your changed recipe",
        ),
        (!proposal.imports.is_empty(), "a key"),
        (
            !proposal.is_registered,
            "the agent itself, which was removed",
        ),
    ] {
        added.extend(applies.then(|| what.to_owned()));
    }
    (!added.is_empty()).then(|| {
        format!(
            "this adds to the plan that you confirmed: {}",
            added.join(", ")
        )
    })
}

fn describe(request: &Request<'_>, proposal: &Proposal) -> String {
    let (plan, recipe, program) = (&proposal.plan, &request.recipe, &proposal.plan.program);
    let key_of = |grant: &Grant| match proposal.imports.get(&grant.connection) {
        Some(import) => import.source.clone(),
        None => format!("the connection `{}`", grant.connection),
    };
    let mut rows = Vec::new();
    for grant in &plan.models {
        let spec = request.cluster.registry.spec(&grant.connection).ok();
        let stored = spec.and_then(|it| it.upstreams.first()).map(host_of);
        let host = stored.or(proposal
            .imports
            .get(&grant.connection)
            .map(|it| it.host.clone()));
        rows.push((
            "Model",
            format!("{}, with {}", host.unwrap_or_default(), key_of(grant)),
        ));
    }
    if let Some(subscription) = recipe
        .subscription
        .as_ref()
        .filter(|_| plan.is_subscription())
    {
        rows.push((
            "Model",
            format!(
                "Your subscription. Sign in once inside: {}",
                subscription.sign_in
            ),
        ));
        rows.push((
            "",
            "Its calls are not counted, limited or recorded. For an API key, pass --model-api"
                .to_owned(),
        ));
    } else if recipe.is_signed_in() {
        rows.push((
            "",
            "This key is billed, although you are signed in. To avoid that, pass --subscription"
                .to_owned(),
        ));
    }
    match (&proposal.repository, &plan.repository) {
        _ if plan.person.is_some() => rows.push((
            "Access",
            "What both you and the agent may do. Calls and costs are recorded as yours".to_owned(),
        )),
        (Ok(name), Some(grant)) => rows.extend([
            ("Repository", format!("{name}, with {}", key_of(grant))),
            (
                "",
                "Read, comment, push to agent/* and open pull requests, but not merge".to_owned(),
            ),
        ]),
        (why, _) => rows.push((
            "Repository",
            format!("None. {}", why.as_ref().unwrap_or_else(|it| it)),
        )),
    }
    let is_granted = |name: &&String| (plan.repository.iter()).any(|it| it.rules.contains(*name));
    let public = recipe.public_repositories.iter().filter(is_granted);
    rows.extend(public.map(|it| ("", format!("Download from the public {it}"))));
    rows.extend(
        proposal
            .budget
            .map(|it| ("Budget", format!("{} a day", Unit::Nanodollars.exact(it)))),
    );
    let registries = Vec::from_iter(plan.registries()).join(", ");
    rows.extend((!registries.is_empty()).then_some(("Registries", registries)));
    rows.extend((!plan.hosts.is_empty()).then(|| ("Other hosts", plan.hosts.join(", "))));
    rows.push(("Writes", short(&plan.directory)));
    let files = recipe.user_files().join(", ");
    rows.extend((!files.is_empty()).then_some(("Reads", files)));
    let rows = rows
        .iter()
        .map(|(label, text)| format!("  {label:12} {}\n", plain(text.trim_end())));
    let cluster = match (&request.cluster.client, proposal.imports.is_empty()) {
        (None, true) => {
            "Chancery keeps running in the background, as your personal cluster.\n".to_owned()
        }
        (None, false) => format!(
            "Your keys go to a personal cluster in the background. {program} never sees them.\n"
        ),
        (_, false) => {
            format!("Your keys go to the cluster's gateway. {program} never sees them.\n")
        }
        _ => String::new(),
    };
    let text = format!(
        "{program} will run isolated, as the agent {}:\n\n{}\n{cluster}",
        plan.agent,
        String::from_iter(rows)
    );
    text.strip_suffix('\n').unwrap_or(&text).to_owned()
}

fn short(path: &Path) -> String {
    let below =
        env::home_dir().and_then(|it| Some(Path::new("~").join(path.strip_prefix(it).ok()?)));
    below.as_deref().unwrap_or(path).display().to_string()
}
