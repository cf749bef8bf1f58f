//! `chancery budget`: limits the calls or model tokens of an agent or an owner at a connection.

pub(super) mod read;

use chancery_admin::{
    Failure,
    agent::get_agent,
    budget::{
        list_budgets, send_budget,
        syntax::{Measure, amount, describe, subject_of},
    },
    caller::agent_id,
    connection::{
        Registry,
        delivery::{self, Delivery},
    },
    write::CommittedView,
};
use chancery_client::{
    Client, reasons,
    v1::{self, budget_key::Subject},
};
use clap::{Args, Subcommand};
use serde::Serialize;

use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    write_args::WriteArgs,
};

/// Budgets.
#[derive(Debug, Subcommand)]
pub enum BudgetCommand {
    /// Create a budget, or change its limit
    ///
    /// AMOUNT is a number such as 10000, 10,000, 10k or 5M. UNIT is `calls` or `tokens` (model
    /// tokens, input and output together). PERIOD is `hour`, `day` or `month`, by the calendar in
    /// UTC. What was spent in the current period stays spent.
    ///
    /// The command gives each reachable gateway 5 seconds to confirm that it has the budget.
    /// Raising a budget may need two-person approval.
    #[command(
        override_usage = "chancery budget set [OPTIONS] <AGENT|--owner NAME> <CONNECTION> <AMOUNT> <UNIT/PERIOD>"
    )]
    Set(ChangeArgs),
    /// List budgets, with what is spent and what is left
    ///
    /// Gateways report what they have spent every few seconds.
    List(read::ListArgs),
    /// Remove a budget, and with it the limit
    #[command(
        override_usage = "chancery budget remove [OPTIONS] <AGENT|--owner NAME> <CONNECTION> <UNIT/PERIOD>"
    )]
    Remove(ChangeArgs),
}

/// Arguments of `budget set` and `budget remove`.
#[derive(Debug, Args)]
pub struct ChangeArgs {
    /// The agent unless you give --owner, the connection, the amount for `set`, and UNIT/PERIOD
    #[arg(required = true, value_name = "BUDGET")]
    words: Vec<String>,
    /// The budget is shared by all agents of this owner
    #[arg(long, value_name = "NAME")]
    owner: Option<String>,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct ChangeView {
    budget: String,
    /// The new limit, or `None` if the budget was removed.
    limit: Option<u64>,
    previous_limit: Option<u64>,
    committed: CommittedView,
    gateways: Vec<Delivery>,
}

const COLUMNS: [Column; 6] = [
    ("budget", "/budget"),
    ("limit", "/limit"),
    ("previous limit", "/previous_limit"),
    ("gateways", "/gateways"),
    ("state", "/committed/reached"),
    ("consistency token", "/committed/consistency_token"),
];

impl BudgetCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Set(args) => {
                let form = "CONNECTION AMOUNT UNIT/PERIOD";
                let (subject, [connection, limit, measure]) = args.split::<3>(form)?;
                let limit = amount(limit).map_err(Failure::usage)?;
                let measure: Measure = measure.parse().map_err(Failure::usage)?;
                change(args, measure.key(subject, connection), Some(limit), output).await
            }
            Self::List(args) => read::list(args, output).await,
            Self::Remove(args) => {
                let (subject, [connection, measure]) = args.split::<2>("CONNECTION UNIT/PERIOD")?;
                let measure: Measure = measure.parse().map_err(Failure::usage)?;
                change(args, measure.key(subject, connection), None, output).await
            }
        }
    }
}

impl ChangeArgs {
    /// Splits the arguments into the budget's subject and `N` more words. `form` is the usage text
    /// for errors.
    fn split<const N: usize>(&self, form: &str) -> Result<(Subject, &[String; N]), Failure> {
        let split = match (&self.owner, self.words.as_slice()) {
            (Some(owner), rest) => Some((Subject::Owner(owner.clone()), rest)),
            // Accept the `owner:` and `agent:` prefixes that `budget list` prints.
            (None, [subject, rest @ ..]) => Some(match subject.split_once(':') {
                Some(("owner", name)) => (Subject::Owner(name.to_owned()), rest),
                Some(("agent", id)) => (Subject::Agent(id.to_owned()), rest),
                _ => (Subject::Agent(subject.clone()), rest),
            }),
            (None, []) => None,
        };
        let split = split.and_then(|(subject, rest)| Some((subject, rest.try_into().ok()?)));
        split.ok_or_else(|| {
            Failure::usage(format_args!(
                "expected AGENT {form}, or --owner NAME {form}"
            ))
            .next("see `chancery budget --help` for examples")
        })
    }
}

/// Sets a budget or, without a limit, removes it. Then waits for the gateways.
async fn change(
    args: &ChangeArgs,
    mut key: v1::BudgetKey,
    limit: Option<u64>,
    output: Output,
) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let registry = Registry::read(&client, String::new()).await?;
    let spec = registry.get(&key.connection)?.spec.as_ref();
    let is_model_api = spec.is_some_and(|it| ["openai", "anthropic"].contains(&&*it.error_format));
    if limit.is_some() && key.unit() == v1::BudgetUnit::Tokens && !is_model_api {
        output.note_always(
            "warning: this connection is not known as a model API. Unless its responses have \
             `usage`, each POST costs over 4,096 tokens",
        );
    }
    let mut same = v1::ListBudgetsRequest {
        connection: key.connection.clone(),
        ..v1::ListBudgetsRequest::default()
    };
    match &mut key.subject {
        Some(Subject::Agent(id)) => {
            *id = agent_id(&client, id).await?;
            same.agent.clone_from(id);
        }
        Some(Subject::Owner(name)) => same.owner.clone_from(name),
        None => {}
    }
    // Warn before sending, so that the warning also appears if the change has to wait for approval.
    if limit.is_some() && !has_known_subject(&client, &key).await? {
        output.note_always(&format!(
            "warning: {} is not registered, so check the name",
            subject_of(&key)
        ));
    }
    let same = list_budgets(&client, same).await?;
    let previous = same.iter().find(|it| it.key.as_ref() == Some(&key));
    let (budget, previous_limit) = (describe(&key), previous.map(|it| it.limit));
    let write = args.write.request()?;
    let committed = send_budget(&client, &write, key, limit).await?;
    let committed = write.committed(Some(committed)).await?;
    // Gateways are sent nothing if nothing has changed.
    let awaited = match previous_limit == limit {
        true => "",
        false => committed.consistency_token.as_str(),
    };
    let gateways = delivery::wait_for_budget(&registry.gateways, awaited).await;
    let view = ChangeView {
        budget,
        limit,
        previous_limit,
        committed: delivery::qualify(committed, &gateways),
        gateways,
    };
    output.record(&view, &COLUMNS)?;
    delivery::report(&view.gateways, output.notes())
}

async fn has_known_subject(client: &Client, key: &v1::BudgetKey) -> Result<bool, Failure> {
    match &key.subject {
        Some(Subject::Agent(id)) => match get_agent(client, id, String::new()).await {
            Err(failure) if failure.reason == reasons::AGENT_UNKNOWN => Ok(false),
            found => found.map(|_| true),
        },
        Some(Subject::Owner(name)) => {
            let mut request = v1::ListOwnersRequest::default();
            loop {
                let page = client.list_owners(request.clone()).await?;
                let is_known = page.owners.iter().any(|owner| owner.name == *name);
                if is_known || page.next_page_token.is_empty() {
                    return Ok(is_known);
                }
                request.page_token = page.next_page_token;
            }
        }
        None => Ok(false),
    }
}
