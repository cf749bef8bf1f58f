//! Carries out a confirmed proposal with the ordinary operator actions. Repeating it is harmless.

use chancery_admin::{
    ClusterAccess, Failure, Kind, Notes, Reporter, Warning,
    actions::{
        allow::{Allow, IfNew, register},
        budget::SetBudget,
        connection::Change,
        disallow::Disallow,
    },
    caller::agent_id,
    connection::{Registry, delivery, sealing_key, secret::SecretInput},
    write::{Stage, WriteOptions, WriteRequest},
};
use chancery_devcluster::personal;
use chancery_supervisor::recipe::Recipe;

use crate::{
    Request,
    plan::{Plan, digest},
    proposal::{Import, Proposal},
    state::budget_key,
};

const REASON: &str = "chancery run";

/// Passes on only those warnings that concern the user of `chancery run`.
struct Warnings(Notes);

impl Reporter for Warnings {
    fn note(&self, _: &str) {}

    fn note_always(&self, text: &str) {
        self.0.note_always(text);
    }

    fn warn(&self, cause: Warning, text: &str) {
        // Nobody expects a budget for models to cover the repository.
        if cause != Warning::NotCovered {
            self.0.warn(cause, text);
        }
    }
}

/// The actions still wait for the gateways that answer. A node that has just started would also wait
/// five seconds for any that it does not know yet.
fn until_committed() -> WriteOptions {
    let mut write = WriteOptions::step(REASON);
    write.waits.until = Some(Stage::Committed);
    write
}

pub(crate) async fn apply(
    request: &Request<'_>,
    proposal: Proposal,
    notes: Notes,
) -> Result<Plan, Failure> {
    let mut plan = proposal.plan;
    if request.cluster.client.is_none() {
        personal::start(|| false).await?;
    }
    let access = request.cluster.access();
    let client = access.client()?;
    plan.profile = (access.profile().unwrap_or_default().canonicalize()).map_err(Failure::local)?;
    let (agent, warnings) = (plan.agent.clone(), &Warnings(notes));
    let id = agent_id(&client, &agent).await?;
    let previous = request.previous().filter(|_| proposal.is_registered);
    let held = Vec::from_iter(previous.into_iter().flat_map(Plan::grants));
    for old in held
        .iter()
        .filter(|old| !plan.grants().any(|it| it == **old))
    {
        let (old, write) = ([old.to_string()], WriteRequest::step(REASON)?);
        let disallow = Disallow::new(&agent, &old, false)?;
        match disallow.run(&client, &write, warnings).await {
            // The user has removed it already.
            Err(failure) if failure.kind == Kind::Usage => {}
            done => drop(write.committed(done?.committed).await?),
        }
    }
    if !proposal.is_registered {
        register(&client, &id, None, Vec::new(), REASON, warnings).await?;
    }
    // This reserves the name. A complete plan stays in force until the new one is complete too.
    if previous.is_none_or(|it| !it.is_complete) {
        plan.save()?;
    }
    for (name, import) in &proposal.imports {
        let revision = add_connection(&access, import, warnings).await?;
        plan.keys
            .insert(name.clone(), (revision, digest(&import.key)));
    }
    // The budget comes before the grants, so that a failure leaves no unlimited agent. Setting it also
    // gives a new connection its prices.
    let has_new_model = plan.models.iter().any(|it| !held.contains(&it));
    let is_repeated = request.options.review || previous.is_some_and(|it| !it.is_complete);
    if let Some(budget) = proposal.budget
        && (has_new_model || is_repeated || Some(budget) != proposal.previous_budget)
    {
        let set = SetBudget {
            key: budget_key(id)?,
            limit: Some(budget),
            rule: None,
            is_person: false,
        };
        let write = until_committed();
        let done = set.run(&client, &write, |_| Ok(()), warnings).await?;
        delivery::report(&done.gateways, warnings)?;
    }
    // What the user has removed since stays removed.
    let new = plan.grants().filter(|it| is_repeated || !held.contains(it));
    let new = new.map(|it| it.to_string().parse().map_err(Failure::usage));
    let new = new.collect::<Result<Vec<_>, _>>()?;
    if !new.is_empty() {
        let allow = Allow {
            agent: &agent,
            grants: &new,
            if_new: IfNew::Refuse,
            reason: REASON,
        };
        allow.run(&client, warnings).await.map_err(|failure| {
            match (failure.kind, Recipe::file_of(&plan.program)) {
                (Kind::Usage, Some(file)) if file.exists() => Failure {
                    message: format!("`models` in `{}`: {}", file.display(), failure.message),
                    ..failure
                },
                _ => failure,
            }
        })?;
    }
    plan.is_complete = true;
    plan.save()?;
    if previous.is_none() {
        notes.note(&format!(
            "To watch it, run `chancery console`. To stop it, run `chancery stop {agent}`."
        ));
    }
    Ok(plan)
}

/// Adds a connection with the user's key, and returns its revision.
async fn add_connection(
    access: &ClusterAccess,
    import: &Import,
    warnings: &Warnings,
) -> Result<u64, Failure> {
    let key = sealing_key::choose(None, access)?;
    let secret = SecretInput {
        file: None,
        text: Some(import.key.clone()),
    };
    let change = Change::begin(access, until_committed(), warnings).await?;
    let added = change.add(&import.spec, Some(key), secret, false).await?;
    delivery::report(&added.gateways, warnings)?;
    let registry = Registry::read(&change.client, String::new()).await?;
    Ok(registry.get(&import.spec.name)?.changed_revision)
}
