//! `chancery apply` and `chancery diff`: manage the registry declaratively, from TOML files.

mod budgets;
mod connections;
mod dry_run;
mod execute;
mod files;
mod plan;
mod registered;
mod removed_keys;
mod siblings;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, path::PathBuf};

use chancery_client::Client;
use clap::Args;

use self::{
    files::{DesiredAgent, DesiredState},
    plan::{ChangeView, Planned, plan},
    registered::Registered,
    siblings::Siblings,
};
use crate::{
    caller::agent_id,
    cluster::ClusterArgs,
    failure::Failure,
    order::ReasonArgs,
    output::{Column, Output},
};

/// So many removals need no confirmation.
const FEW: usize = 3;

const HELP: &str = r#"File format (TOML; you can split the definitions across any number of files):

  [owner.payments]
  description = "the payments team"
  budgets = ["openai 5M tokens/month"]

  [grant-set.reader]
  grants = ["https://ledger.example/* ledger:read"]

  [service.ledger]
  audiences = ["https://ledger.example/v1"]
  public-keys = ["ledger.pub"]     # relative to this file; omit to keep the current keys

  [agent.billing]                  # or a full SPIFFE ID, in quotes
  owners = ["payments"]
  grants = ["https://ledger.example/v1 ledger:write ttl=2m"]   # as for `agent register`
  grant-sets = ["reader"]
  budgets = ["openai 10k calls/day"]   # all of its budgets; omit to keep the current ones
  rate = 100                       # other keys: expires, description, public-keys

  [gateway.east]
  public-keys = ["east.pub"]
  addresses = ["gateway.example:7443"]

  [connection.github]              # the output of `chancery connection seal`, unedited

  [connection.aws]                 # `connection seal` also prints entries that have no secret
  provider = "aws"
  settings = { region = "us-east-1", role-arn = "arn:aws:iam::123456789012:role/agents" }
  upstreams = [{ host = "s3.us-east-1.amazonaws.com", header = "Authorization: {}" }]
  error-format = "aws"

  [complete]                       # remove anything that matches and is not in the files
  agents-of = ["payments"]         # agents that have no owners other than these
  grant-sets = ["payments-*"]
  services = ["payments-*"]
  connections = ["payments-*"]
  gateways = ["*"]

Without a [complete] section, `apply` removes nothing, except a budget that is missing from a `budgets` list. It never suspends or resumes anything, and never changes the description of an existing owner.

A key that was removed from an agent during a suspension may be stolen. Registering that key again requires --allow-key."#;

/// Arguments of `diff`.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct DiffArgs {
    /// TOML file, or a directory that is searched recursively for `.toml` files
    #[arg(short = 'f', long = "file", value_name = "PATH")]
    path: PathBuf,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `apply`.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct ApplyArgs {
    #[command(flatten)]
    diff: DiffArgs,
    /// Confirm the total number of objects to remove
    ///
    /// Required if the command would remove more than 3 of them, all agents of an owner, a connection,
    /// a gateway, or anything that is defined in a file next to PATH.
    #[arg(long, value_name = "COUNT")]
    remove: Option<usize>,
    /// Thumbprint of a key to register even though it may have been removed during a suspension;
    /// repeat for more
    #[arg(long = "allow-key", value_name = "THUMBPRINT")]
    allowed_keys: Vec<String>,
    #[command(flatten)]
    reason: ReasonArgs,
}

const COLUMNS: [Column; 4] = [
    ("action", "/action"),
    ("kind", "/kind"),
    ("name", "/name"),
    ("difference", "/difference"),
];

pub async fn diff(args: &DiffArgs, output: Output) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let (planned, is_emptied) = args.plan(&client, output).await?;
    show(&planned, output)?;
    check_suspensions(&planned)?;
    connections::check_keys(&client, &planned).await?;
    dry_run::check(&client, &planned, output).await?;
    if let Err(unconfirmed) = check_confirmed(&planned, is_emptied, None, &[]) {
        output.note(&format!(
            "\n`chancery apply` will need confirmation: {}",
            unconfirmed.next
        ));
    }
    Ok(())
}

pub async fn apply(args: &ApplyArgs, output: Output) -> Result<(), Failure> {
    let client = args.diff.cluster.client()?;
    let (planned, is_emptied) = args.diff.plan(&client, output).await?;
    show(&planned, output)?;
    check_confirmed(&planned, is_emptied, args.remove, &args.allowed_keys)?;
    check_suspensions(&planned)?;
    connections::check_keys(&client, &planned).await?;
    connections::remember(&args.diff.cluster, &planned, output);
    let last_budget = execute::all(&client, &planned, &args.reason, output).await?;
    connections::confirm(&client, &planned, output).await?;
    budgets::confirm(&client, last_budget, output).await
}

/// Refuses a plan that needs `--remove` or `--allow-key` and does not have it.
fn check_confirmed(
    planned: &[Planned],
    is_emptied: bool,
    remove: Option<usize>,
    allowed_keys: &[String],
) -> Result<(), Failure> {
    let removed = planned.iter().filter(|planned| planned.removes()).count();
    let mut views = planned.iter().map(|planned| &planned.view);
    if let Some((view, file)) = views.find_map(|view| Some((view, view.defined_in.as_ref()?)))
        && remove != Some(removed)
    {
        return Err(Failure::usage(format_args!(
            "applying these files would remove {} {}, because you left out `{}`, the file that \
             defines it; nothing was changed",
            view.kind,
            view.name,
            file.display()
        ))
        .next(format_args!(
            "to keep what the other files define, run `chancery apply` on the whole directory; to \
             confirm the removal instead, add --remove {removed}"
        )));
    }
    check_keys(planned, allowed_keys)?;
    let is_much = removed > FEW || (removed > 0 && is_emptied);
    if is_much && remove != Some(removed) {
        return Err(Failure::usage(format_args!(
            "applying these files would remove {removed} objects, which needs confirmation; nothing was changed"
        ))
        .next(format_args!(
            "to confirm the removals, add --remove {removed}"
        )));
    }
    let mut removals = planned.iter().filter(|it| it.removes());
    let critical = removals.find_map(|it| match it.view.kind {
        "connection" => Some((&it.view, "whose name cannot be used again")),
        "gateway" => Some((&it.view, "which agents may be using")),
        _ => None,
    });
    if let Some((view, risk)) = critical.filter(|_| remove != Some(removed)) {
        return Err(Failure::usage(format_args!(
            "applying these files would remove {} {}, {risk}; nothing was changed",
            view.kind, view.name
        ))
        .next(format_args!(
            "to confirm the removals, add --remove {removed}"
        )));
    }
    Ok(())
}

fn check_suspensions(planned: &[Planned]) -> Result<(), Failure> {
    if let Some((id, subject)) = planned.iter().find_map(Planned::leaves_suspension) {
        return Err(Failure::refused(format_args!(
            "agent {id} is suspended because {subject} is suspended, and applying these files \
             would take the agent out of that suspension; nothing was changed"
        ))
        .next(format_args!(
            "to keep the agent suspended, run `chancery suspend agent {id}` first. \
             Otherwise, run `chancery resume` for {subject} first"
        )));
    }
    Ok(())
}

/// Refuses keys that need confirmation and do not have it.
fn check_keys(planned: &[Planned], allowed: &[String]) -> Result<(), Failure> {
    let keys = planned.iter().flat_map(|it| &it.view.keys_to_confirm);
    let keys: Vec<&str> = keys
        .filter(|key| !allowed.contains(key))
        .map(String::as_str)
        .collect();
    if keys.is_empty() {
        return Ok(());
    }
    Err(Failure::refused(
        "applying these files would register a key that may be stolen, because the key may have \
         been removed from an agent during a suspension; nothing was changed",
    )
    .next(format_args!(
        "put the agent's current public key in the files; or, if the key is safe, add \
         --allow-key {}",
        keys.join(" --allow-key ")
    )))
}

fn show(planned: &[Planned], output: Output) -> Result<(), Failure> {
    let views: Vec<&ChangeView> = planned.iter().map(|planned| &planned.view).collect();
    if views.is_empty() && !output.is_json() {
        output.note("no changes: the cluster matches the files");
        return Ok(());
    }
    output.list(&views, &COLUMNS)
}

impl DiffArgs {
    /// The changes, and whether the files name no agent of an owner of whom they should have all: more
    /// often a file was emptied by mistake than a team is gone.
    async fn plan(&self, client: &Client, output: Output) -> Result<(Vec<Planned>, bool), Failure> {
        let wanted = with_whole_ids(files::read(&self.path)?, client).await?;
        let found = Registered::read(client, &wanted).await?;
        let has_none = |owner: &String| {
            let mut agents = wanted.agents.values();
            !agents.any(|agent| agent.spec.owners.contains(owner))
        };
        let is_emptied = wanted.complete.agents_of.iter().any(has_none);
        let mut planned = plan(&wanted, &found);
        removed_keys::mark(client, &mut planned).await?;
        connections::extend(client, &wanted, &mut planned, output).await?;
        budgets::extend(client, &wanted, &mut planned).await?;
        if planned.iter().any(Planned::removes) {
            let siblings = Siblings::of(&self.path, &wanted);
            for Planned { view, .. } in planned.iter_mut().filter(|it| it.removes()) {
                if let Some(file) = siblings.defining(view.kind, &view.name) {
                    view.difference = format!(
                        "defined in `{}`, which is not among the applied files",
                        file.display()
                    );
                    view.defined_in = Some(file.to_owned());
                }
            }
        }
        match wanted.unread.first() {
            Some(file) if planned.iter().any(Planned::removes) => {
                Err(Failure::usage(format_args!(
                    "`{}` is ignored because its name does not end in .toml. Applying the other \
                     files could remove something that the ignored file defines; nothing was \
                     changed",
                    file.display()
                ))
                .next("rename the file to end in .toml, or move it to another directory"))
            }
            _ => Ok((planned, is_emptied)),
        }
    }
}

/// The same, with each agent under its SPIFFE ID.
async fn with_whole_ids(
    mut wanted: DesiredState,
    client: &Client,
) -> Result<DesiredState, Failure> {
    let is_short = |id: &String| !id.starts_with("spiffe://");
    let Some(short) = wanted.agents.keys().find(|id| is_short(id)) else {
        return Ok(wanted);
    };
    let path = short.trim_start_matches('/');
    let whole = agent_id(client, short).await?;
    let domain = whole.strip_suffix(path).unwrap_or(&whole).to_owned();
    let mut agents: BTreeMap<String, DesiredAgent> = BTreeMap::new();
    for (name, mut agent) in std::mem::take(&mut wanted.agents) {
        if is_short(&name) {
            agent.spec.id = format!("{domain}{}", name.trim_start_matches('/'));
        }
        let id = agent.spec.id.clone();
        if agents.insert(id.clone(), agent).is_some() {
            return Err(Failure::usage(format_args!(
                "agent {id} is defined twice in the files"
            )));
        }
    }
    wanted.agents = agents;
    Ok(wanted)
}
