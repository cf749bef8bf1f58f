//! `agent register`, `agent update` and `agent remove`.

use std::{
    io::{IsTerminal, stderr, stdin},
    time::SystemTime,
};

use chancery_admin::{
    Failure,
    agent::{self, get_agent},
    caller::agent_id,
    connection::bypassed_approvals,
    stop::{self, agent_id_to_stop},
    write::{CommittedView, WriteRequest},
};
use chancery_client::v1;
use chancery_project::offer_removal;
use clap::Args;
use serde::Serialize;

use super::registration::{AgentView, RegistrationArgs, UpdateOnlyArgs};
use crate::{
    cluster_args::ClusterArgs,
    key_files::AgentKeyArgs,
    output::{Column, Output},
    subject::subject_text,
    write_args::{COMMITTED, StopWriteArgs, WriteArgs},
};

/// Arguments of `agent register`.
#[derive(Debug, Args)]
pub struct RegisterArgs {
    /// Agent name, such as `billing`, or its full SPIFFE ID
    id: String,
    #[command(flatten)]
    keys: AgentKeyArgs,
    #[command(flatten)]
    registration: RegistrationArgs,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `agent update`.
#[derive(Debug, Args)]
pub struct UpdateArgs {
    /// Agent name, such as `billing`, or its full SPIFFE ID
    id: String,
    /// Keep the agent's existing tokens valid, even if this change removes access
    #[arg(long)]
    keep_tokens: bool,
    #[command(flatten)]
    update: UpdateOnlyArgs,
    #[command(flatten)]
    registration: RegistrationArgs,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `agent remove`.
#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// Agent name, such as `billing`, or its full SPIFFE ID
    id: String,
    /// Also remove the plan, budget, stored keys and home directory that `chancery run` keeps for the agent [default: ask
    /// on a terminal]
    #[arg(long)]
    purge: bool,
    #[command(flatten)]
    write: StopWriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct ChangeView {
    agent: Option<AgentView>,
    /// Whether the change revoked the agent's existing tokens. `None` for a new registration.
    held_killed: Option<bool>,
    /// Suspended owners and grant sets that the change took from the agent, so that they no longer
    /// suspend it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    no_longer_suspended_by: Vec<String>,
    committed: CommittedView,
}

const COLUMNS: [Column; 13] = [
    ("id", "/agent/id"),
    ("owners", "/agent/owners"),
    ("suspended by", "/agent/kept_down_by"),
    ("grants", "/agent/grants"),
    ("grant sets", "/agent/grant_sets"),
    ("mints per second", "/agent/rate_limit"),
    ("any tenant", "/agent/any_tenant"),
    ("expires", "/agent/expires_at"),
    ("keys", "/agent/key_thumbprints"),
    ("tokens revoked", "/held_killed"),
    ("no longer suspended by", "/no_longer_suspended_by"),
    ("state", "/committed/reached"),
    ("consistency token", "/committed/consistency_token"),
];

pub async fn register(args: &RegisterArgs, output: Output) -> Result<(), Failure> {
    let write = args.write.request()?;
    let keys = args.keys.read()?;
    let client = args.cluster.client()?;
    let id = agent_id(&client, &args.id).await?;
    let registration = args.registration.resolved(&client, output).await?;
    let spec = registration.spec(&id, keys, SystemTime::now())?;
    bypassed_approvals::check(&client, &[(None, &spec)], &[], output.notes()).await?;
    let request = v1::RegisterRequest {
        agent: Some(spec),
        ..Default::default()
    };
    let registered = write.send(client.send(request)).await?;
    let view = ChangeView {
        agent: registered.agent.map(AgentView::from),
        held_killed: None,
        no_longer_suspended_by: Vec::new(),
        committed: write.committed(registered.committed).await?,
    };
    output.record(&view, &COLUMNS)
}

/// Reads the agent's registration, applies the given options, and writes the whole registration
/// back.
pub async fn update(args: &UpdateArgs, output: Output) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let previous = get_agent(&client, &args.id, String::new()).await?;
    let spec = previous
        .spec
        .ok_or_else(|| Failure::unexpected("registration"))?;
    let write = args.write.request()?;
    let registration = args.registration.resolved(&client, output).await?;
    let next = registration.change(&spec, &args.update, SystemTime::now())?;
    // A retry with `--request-id` may have been applied already, and must still return its result.
    if next == spec && !write.is_repeated() {
        return Err(Failure::usage(format_args!(
            "nothing to change: agent {} already has these settings",
            spec.id
        ))
        .next(
            "give an option that changes the agent's settings; `chancery agent update --help` \
             lists the options",
        ));
    }
    if (&next.grants, &next.grant_sets) != (&spec.grants, &spec.grant_sets) {
        bypassed_approvals::check(&client, &[(Some(&spec), &next)], &[], output.notes()).await?;
    }
    let has_new_key = (next.public_keys.iter()).any(|key| !spec.public_keys.contains(key));
    let updated = agent::update(&client, &write, next, previous.changed_at, args.keep_tokens);
    show_update(&write, updated.await?, output).await?;
    if has_new_key {
        output.note(crate::key_files::RESTART_WITH_KEY);
    }
    Ok(())
}

/// Waits for an update to take effect, and shows the result.
pub async fn show_update(
    write: &WriteRequest,
    updated: v1::UpdateResponse,
    output: Output,
) -> Result<(), Failure> {
    let view = ChangeView {
        agent: updated.agent.map(AgentView::from),
        held_killed: Some(updated.held_killed),
        no_longer_suspended_by: names(updated.no_longer_suspended_by),
        committed: write.committed(updated.committed).await?,
    };
    output.record(&view, &COLUMNS)
}

pub async fn remove(args: &RemoveArgs, output: Output) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let begin = || args.write.stop(&args.cluster, output);
    let id = agent_id_to_stop(&client, &begin()?, &args.id).await?;
    let request = v1::RemoveRequest {
        id: id.clone(),
        ..Default::default()
    };
    let is_gone = async || Ok(!agent::exists(&client, &id).await?);
    let may_ask = stdin().is_terminal() && stderr().is_terminal() && !output.is_json();
    let offer = || offer_removal(&args.cluster, &id, args.purge, may_ask, output.notes());
    if args.purge && is_gone().await? {
        return offer().await;
    }
    let (committed, answer) = stop::remove(&client, begin, request, is_gone).await?;
    let suspensions = names(answer.unwrap_or_default().suspensions);
    let view = ChangeView {
        agent: None,
        held_killed: Some(true),
        no_longer_suspended_by: Vec::new(),
        committed,
    };
    output.record(&view, &COMMITTED)?;
    if !suspensions.is_empty() {
        output.note(&format!(
            "\nthe agent was covered by the suspension of {}. That suspension stays until \
             you end it with `chancery resume`.",
            suspensions.join(", ")
        ));
    }
    offer().await
}

fn names(subjects: Vec<v1::Subject>) -> Vec<String> {
    let subjects = subjects.into_iter();
    subjects.map(|it| subject_text(Some(it))).collect()
}
