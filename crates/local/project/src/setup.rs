//! Applies a confirmed proposal to the cluster, with the same actions that an operator would use.
//! It is idempotent.

use chancery_admin::{
    Failure, Kind, Notes, Reporter, Warning,
    actions::{
        allow::{Allow, IfNew, register},
        budget::SetBudget,
        disallow::Disallow,
    },
    agent::own_name,
    budget::find,
    caller::agent_id,
    connection::delivery,
    write::{Stage, WriteOptions, WriteRequest},
};
use chancery_client::v1::budget_key::Subject;
use chancery_devcluster::personal;

use crate::{
    Request, connections,
    plan::{Plan, digest},
    prices::set_fallback,
    proposal::Proposal,
    state::{budget_key, daily_budget_key},
};

pub(crate) const REASON: &str = "chancery run";

/// Passes on only those warnings that concern the user of `chancery run`.
struct Warnings(Notes);

impl Reporter for Warnings {
    fn note(&self, _: &str) {}

    fn note_always(&self, text: &str) {
        self.0.note_always(text);
    }

    fn warn(&self, cause: Warning, text: &str) {
        // Drop two warnings that every plan would cause: a budget for models does not cover the
        // repository's connection, and a recipe's rules overlap on purpose.
        if !matches!(cause, Warning::NotCovered | Warning::BypassedLimits) {
            self.0.warn(cause, text);
        }
    }
}

/// Returns options that make a write wait until it is committed, but not until it is enforced. A
/// node that has just started does not know its gateways yet, so it would take five seconds to
/// report enforcement. Callers instead wait for the reachable gateways to receive the change.
pub(crate) fn until_committed() -> WriteOptions {
    let mut write = WriteOptions::step(REASON);
    write.waits.until = Some(Stage::Committed);
    write
}

pub(crate) async fn apply(
    request: &Request<'_>,
    proposal: Proposal,
    notes: Notes,
) -> Result<Plan, Failure> {
    let mut plan = proposal.plan.clone();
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
        .filter(|old| !plan.grants().any(|it| *it == proposal.moved(old)))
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
    for payer in &proposal.payers {
        let name = &payer.connection;
        if let Some(import) = &payer.import {
            let revision = connections::store_key(&access, import, warnings).await?;
            plan.keys
                .insert(name.clone(), (revision, digest(&import.1.value)));
            plan.keys_from_variables.remove(name);
            plan.keys_from_variables
                .extend(import.1.variable.as_ref().map(|_| name.clone()));
        } else if let Some((importer, key)) = request.stored_key(name) {
            plan.keys.insert(name.clone(), key.clone());
            if importer.keys_from_variables.contains(name) || request.is_in_variable(name) {
                plan.keys_from_variables.insert(name.clone());
            }
        }
        if let Some(previous) = &payer.previous {
            if payer.import.is_some() {
                connections::copy_settings(&client, previous, name, warnings).await?;
            }
            connections::move_agent(&client, &id, previous, name).await?;
            connections::retire(&access, &plan, previous, warnings).await?;
            plan.keys.remove(previous);
        }
    }
    let held = Vec::from_iter(held.into_iter().map(|it| proposal.moved(it)));
    for grant in &plan.models {
        if plan.has_fallback_price && (request.is_renewed() || !held.contains(grant)) {
            set_fallback(&client, &grant.connection, warnings).await?;
        }
    }
    // The budget comes before the grants, so that a failure leaves no unlimited agent. Setting it also
    // gives a new connection its prices.
    let has_new_model = plan.models.iter().any(|it| !held.contains(it));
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
        allow.run(&client, warnings).await?;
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

/// Sets or removes the combined budget of the user's agents, to match `total-budget` in their
/// defaults. The limit is updated only when that setting changes, so that a run does not undo a
/// limit that the user has raised by hand.
pub(crate) async fn follow_total_budget(
    request: &Request<'_>,
    plan: &mut Plan,
    notes: Notes,
) -> Result<(), Failure> {
    let limit = request.total_budget();
    if limit != request.options.total_budget {
        notes.note_always(
            "warning: your `total-budget` applies only in a personal or development cluster",
        );
    }
    let is_other = |it: &&Plan| it.profile == plan.profile && it.agent != plan.agent;
    let others = Vec::from_iter(request.plans.iter().filter(is_other));
    let last = plan
        .total_budget
        .or_else(|| others.iter().find_map(|it| it.total_budget));
    // Skip the update if `total-budget` has not changed. But do not skip it if a budget is
    // configured and the cluster may lack it, for example because the cluster was deleted. That is
    // possible if there is no cluster yet, or if this plan has never applied the budget.
    if last == limit
        && (limit.is_none() || request.cluster.client.is_some() && plan.total_budget.is_some())
    {
        return Ok(());
    }
    let client = request.cluster.access().client()?;
    let key = daily_budget_key(Subject::Owner(own_name(&client).await?))?;
    let exists = find(&client, &key).await?.is_some();
    if exists && last != limit || !exists && limit.is_some() {
        let set = SetBudget {
            key,
            limit,
            rule: None,
            is_person: false,
        };
        let done = set
            .run(&client, &until_committed(), |_| Ok(()), &Warnings(notes))
            .await?;
        delivery::report(&done.gateways, notes)?;
    }
    for other in others.into_iter().filter(|it| it.total_budget.is_some()) {
        Plan {
            total_budget: limit,
            ..other.clone()
        }
        .save()?;
    }
    plan.total_budget = limit;
    plan.save()
}
