//! Carries out a confirmed proposal with the ordinary commands. Repeating it is harmless.

use chancery_admin::{
    Failure, Kind,
    agent::{add_owner, own_name},
    caller::agent_id,
    connection::Registry,
    write::WriteRequest,
};
use chancery_budget::Unit;
use chancery_client::{Client, api};
use chancery_supervisor::recipe::Recipe;

use super::{
    Request,
    plan::{Plan, digest},
    proposal::Proposal,
    state::BUDGET_MEASURE,
};
use crate::{command::dev::personal, output::Output, subcommand::Subcommand};

const REASON: &str = "chancery run";
/// The commands still wait for the gateways that answer. A node that has just started would also wait
/// five seconds for any that it does not know yet.
const COMMITTED: &str = "--until=committed";

pub(super) async fn apply(
    request: &Request<'_>,
    proposal: Proposal,
    output: Output,
) -> Result<Plan, Failure> {
    let mut plan = proposal.plan;
    if request.cluster.client.is_none() {
        personal::start(|| false).await?;
    }
    let access = request.cluster.access();
    let client = access.client()?;
    plan.profile = (access.profile().unwrap_or_default().canonicalize()).map_err(Failure::local)?;
    let (profile, agent) = (plan.profile.clone(), plan.agent.clone());
    let step = async |arguments: &[&str], input: Option<&str>| {
        let mut command = Subcommand::new(arguments)?;
        command
            .0
            .args(["--reason", REASON, "--profile"])
            .arg(&profile);
        // Nobody expects a budget for models to cover the repository.
        let mut notes = command.run(input).await?;
        notes.retain(|it| !it.starts_with("not covered"));
        notes.iter().for_each(|it| output.note_always(it));
        Ok::<_, Failure>(())
    };
    let previous = request.previous().filter(|_| proposal.is_registered);
    let held = Vec::from_iter(previous.into_iter().flat_map(Plan::grants));
    for old in held
        .iter()
        .filter(|old| !plan.grants().any(|it| it == **old))
    {
        match step(&["disallow", &agent, &old.to_string()], None).await {
            // The user has removed it already.
            Err(failure) if failure.kind == Kind::Usage => {}
            done => done?,
        }
    }
    if !proposal.is_registered {
        register(&client, &agent).await?;
    }
    // This reserves the name. A complete plan stays in force until the new one is complete too.
    if previous.is_none_or(|it| !it.is_complete) {
        plan.save()?;
    }
    for (name, import) in &proposal.imports {
        let add = [
            "connection",
            "add",
            name,
            "--preset",
            name,
            "--secret-file=-",
            COMMITTED,
        ];
        step(&add, Some(&import.key)).await?;
        let revision = Registry::read(&client, String::new())
            .await?
            .get(name)?
            .changed_revision;
        plan.keys
            .insert(name.clone(), (revision, digest(&import.key)));
    }
    // The budget comes before the grants, so that a failure leaves no unlimited agent. Setting it also
    // gives a new connection its prices.
    let has_new_model = plan.models.iter().any(|it| !held.contains(&it));
    let is_repeated = request.args.review || previous.is_some_and(|it| !it.is_complete);
    if let Some(budget) = proposal.budget
        && (has_new_model || is_repeated || Some(budget) != proposal.previous_budget)
    {
        let amount = Unit::Nanodollars.amount(budget);
        step(
            &["budget", "set", &agent, &amount, BUDGET_MEASURE, COMMITTED],
            None,
        )
        .await?;
    }
    // What the user has removed since stays removed.
    let new = plan.grants().filter(|it| is_repeated || !held.contains(it));
    let new = Vec::from_iter(new.map(ToString::to_string));
    if !new.is_empty() {
        let words = ["allow", &agent]
            .into_iter()
            .chain(new.iter().map(String::as_str));
        let allowed = step(&Vec::from_iter(words), None).await;
        allowed.map_err(
            |failure| match (failure.kind, Recipe::file_of(&plan.program)) {
                (Kind::Usage, Some(file)) if file.exists() => Failure {
                    message: format!("`models` in `{}`: {}", file.display(), failure.message),
                    ..failure
                },
                _ => failure,
            },
        )?;
    }
    plan.is_complete = true;
    plan.save()?;
    if previous.is_none() {
        output.note(&format!(
            "To watch it, run `chancery console`. To stop it, run `chancery stop {agent}`."
        ));
    }
    Ok(plan)
}

/// Registers an agent without grants. The caller is its owner.
async fn register(client: &Client, agent: &str) -> Result<(), Failure> {
    let owner = own_name(client).await?;
    add_owner(&WriteRequest::step(REASON)?, client, &owner).await?;
    let write = WriteRequest::step(REASON)?;
    let request = api::RegisterRequest {
        meta: write.meta(),
        agent: Some(api::AgentSpec {
            id: agent_id(client, agent).await?,
            owners: vec![owner],
            ..api::AgentSpec::default()
        }),
    };
    write.send(client.send(request)).await.map(drop)
}
