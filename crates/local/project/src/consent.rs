//! Shows a proposal, and decides whether the user's answer or `--yes` confirms it.

use std::{
    env,
    fs::File,
    io::{BufRead, BufReader, Write},
    path::PathBuf,
};

use chancery_admin::{Failure, Notes, plain::plain};
use chancery_machine::stderr;
use chancery_supervisor::recipe::short;
use rustix::{
    process::getpgrp,
    termios::{QueueSelector, tcflush, tcgetpgrp},
};

use crate::{
    Request,
    description::describe,
    plan::{Grant, Plan, RepositoryChoice},
    proposal::Proposal,
};

fn terminal() -> Option<File> {
    File::options().read(true).write(true).open("/dev/tty").ok()
}

/// Whether this process is in the terminal's foreground, and so can ask a question. Reading from
/// the terminal would suspend a background job.
pub(crate) fn has_foreground() -> bool {
    terminal().is_some_and(|it| tcgetpgrp(it) == Ok(getpgrp()))
}

/// Asks a yes-or-no question on the terminal. Returns whether the user agreed, or `None` if there
/// is no terminal.
pub(crate) fn ask(question: &str) -> Result<Option<bool>, Failure> {
    let Some(mut terminal) = terminal() else {
        return Ok(None);
    };
    stderr::flush();
    // What was typed earlier, or what a program made the terminal send, is no answer.
    let _ = tcflush(&terminal, QueueSelector::IFlush);
    let mut answer = String::new();
    (write!(terminal, "{question} [y/N] "))
        .and_then(|()| BufReader::new(terminal).read_line(&mut answer))
        .map_err(Failure::local)?;
    Ok(Some(matches!(
        &*answer.trim().to_ascii_lowercase(),
        "y" | "yes"
    )))
}

pub(crate) fn confirm(
    request: &Request<'_>,
    proposal: &Proposal,
    notes: Notes,
) -> Result<(), Failure> {
    // `widening` describes the access that the new plan adds. Omit that description if the user's
    // keys, settings files or tools have changed. Those changes are listed below, and better
    // explain why the user must confirm again.
    let widening = || widening(request, proposal).filter(|_| !request.has_changes);
    let doubt = suspicion(request, &proposal.plan).or_else(widening);
    if doubt.is_none() && !request.is_renewed() && !request.is_joining() {
        return Ok(());
    }
    notes.note(&describe(request, proposal));
    let again = "run the command on a terminal, without --yes, and check the plan";
    match (
        &doubt,
        request.options.yes,
        request.options.may_ask && terminal().is_some(),
    ) {
        (None, true, _) => return Ok(()),
        (None, false, false) => {
            return Err(Failure::usage(
                "the plan needs your confirmation, and there is no terminal",
            )
            .next("to accept it, add --yes before the program's name"));
        }
        (Some(doubt), true, _) | (Some(doubt), _, false) => {
            return Err(Failure::refused(format_args!("{doubt}. Nothing was changed")).next(again));
        }
        (_, false, true) => {}
    }
    let changes = request.confirmed().map(|it| request.changes(it));
    for text in changes.into_iter().flatten().chain(doubt) {
        notes.note(&format!("Note: {}.", plain(&text)));
    }
    let next = match request.has_changes && proposal.is_registered {
        true => {
            "to run with the plan that you confirmed before, pass --yes. A stored key also stays if you unset its variable. To keep a token instead of that of `gh`, set GH_TOKEN to it for one run with --review"
        }
        false => "`chancery run --help` lists the options that change the plan",
    };
    match ask("Continue?")? {
        Some(true) => Ok(()),
        _ => Err(Failure::refused("the plan was declined, and nothing was changed").next(next)),
    }
}

/// The confirmed plans whose agents could write to the same repository as the agent of `plan`.
pub(crate) fn related<'a>(request: &'a Request<'_>, plan: &Plan) -> Vec<&'a Plan> {
    let is_related = |known: &&Plan| {
        known.covers(&plan.directory)
            || plan.identity.is_some() && known.identity == plan.identity
            || (plan.git_directory.as_ref()).is_some_and(|it| {
                known.git_directory.as_ref() == Some(it)
                    || known.directories().any(|own| it.starts_with(own))
            })
    };
    request.plans.iter().filter(is_related).collect()
}

/// Returns a warning if an agent could have influenced which directory or repository the plan uses.
fn suspicion(request: &Request<'_>, plan: &Plan) -> Option<String> {
    // Also check `$PWD`, which keeps a symbolic link that leads out of a project unresolved.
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
    let is_new = !request
        .plans
        .iter()
        .any(|it| it.covers(&request.project.directory));
    let mut known = request.plans.iter().flat_map(Plan::directories);
    if let Some(known) = known.find(|known| is_new && here.iter().any(|it| it.starts_with(known))) {
        return Some(format!(
            "an agent has worked in {}, and could have made this a separate project",
            short(known)
        ));
    }
    let remote =
        (plan.remote.as_ref()).filter(|_| plan.choices.repository == RepositoryChoice::Remote)?;
    let own = (request.previous()).filter(|it| it.choices.repository == RepositoryChoice::Remote);
    let own = own.map(|it| vec![it]);
    let changed = own
        .unwrap_or_else(|| related(request, plan))
        .into_iter()
        // Skip an earlier plan whose `remote` is unset but whose `origin` URL is the same. The git
        // remote has not changed: Chancery just had no connection for that git server when the
        // earlier plan was made.
        .filter(|it| it.remote.is_some() || it.origin_digest != plan.origin_digest)
        .find(|it| it.remote.as_ref() != Some(remote))?;
    Some(format!(
        "the remote `origin` has changed from {} to {remote}. An agent could have done that",
        changed.remote.as_deref().unwrap_or("none")
    ))
}

/// What the proposal adds to the previous plan.
fn widening(request: &Request<'_>, proposal: &Proposal) -> Option<String> {
    let (previous, plan) = (request.confirmed()?, &proposal.plan);
    let held: Vec<Grant> = previous.grants().map(|it| proposal.moved(it)).collect();
    let grants = plan.grants().filter(|it| !held.contains(it));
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
            "any grants that you have removed from it",
        ),
        (
            previous.recipe_digest != plan.recipe_digest,
            "your changed recipe",
        ),
        (proposal.imports().next().is_some(), "a key"),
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
