//! `budget list`, and the budgets that other commands show.

use chancery_admin::{
    Failure,
    budget::{
        list_budgets,
        syntax::{Measure, rule_of, subject_of},
    },
    caller::agent_id,
    person::find_person,
    time::instant,
};
use chancery_budget::Unit;
use chancery_client::{Client, v1};
use chancery_connection::digest;
use clap::Args;
use serde::Serialize;
use serde_json::Value;

use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    read::ReadArgs,
};

/// Arguments of `budget list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// The same as --agent
    #[arg(value_name = "AGENT", conflicts_with_all = ["agent", "owner"])]
    name: Option<String>,
    /// List only this agent's own budgets. `chancery show AGENT` also shows those of its owners
    #[arg(long, value_name = "AGENT", conflicts_with = "owner")]
    agent: Option<String>,
    /// List only this owner's budgets
    #[arg(long, value_name = "NAME")]
    owner: Option<String>,
    /// List only the budgets that limit this person, with their usage of those for each person
    #[arg(long, value_name = "NAME", conflicts_with_all = ["name", "agent", "owner"])]
    person: Option<String>,
    /// List only the budgets that every person has
    #[arg(long, conflicts_with_all = ["name", "agent", "owner", "person"])]
    each_person: bool,
    /// List only the budgets that cover this connection
    #[arg(long, value_name = "NAME")]
    connection: Option<String>,
    /// List only the budgets that have nothing left, or too little for the calls that are made
    #[arg(long)]
    exhausted: bool,
    #[command(flatten)]
    read: ReadArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// A budget in its current period.
#[derive(Debug, Serialize)]
pub struct BudgetView {
    subject: String,
    connection: String,
    limit: Value,
    unit: &'static str,
    period: &'static str,
    spent: Value,
    /// The part of the remaining budget that gateways have leased.
    leased: Value,
    left: Value,
    /// What a refused call tried to reserve, while the budget blocks such calls.
    #[serde(skip_serializing_if = "Option::is_none")]
    refused: Option<Value>,
    resets_at: Option<String>,
    /// The rule for reservations. A budget of calls has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    reserve: Option<&'static str>,
    /// Set if this is one person's usage of the budget for each person.
    #[serde(skip_serializing_if = "Option::is_none")]
    default: Option<bool>,
}

fn is_for_each_person(budget: &v1::Budget) -> bool {
    (budget.key.as_ref())
        .is_some_and(|it| it.subject == Some(v1::budget_key::Subject::EachPerson(true)))
}

pub const COLUMNS: [Column; 8] = [
    ("subject", "/subject"),
    ("connection", "/connection"),
    ("limit", "/limit"),
    ("unit", "/unit"),
    ("per", "/period"),
    ("spent", "/spent"),
    ("left", "/left"),
    ("resets", "/resets_at"),
];

/// A limit or a price: in JSON a number of calls, tokens or dollars, and otherwise exact text.
pub fn exact(unit: Unit, amount: u64, output: Output) -> Value {
    match output.is_json() {
        true => unit.amount(amount).parse().unwrap_or_default(),
        false => unit.exact(amount).into(),
    }
}

impl BudgetView {
    pub fn new(status: &v1::BudgetStatus, output: Output) -> Self {
        let budget = status.budget.clone().unwrap_or_default();
        let reserve = rule_of(&budget);
        let has_usage = !is_for_each_person(&budget);
        let key = budget.key.unwrap_or_default();
        let (measure, usage) = (Measure::of(&key), budget.usage.unwrap_or_default());
        let number = |amount| match measure.unit() {
            _ if !has_usage => Value::Null,
            Unit::Nanodollars if !output.is_json() => match amount {
                1..100_000 => "<$0.0001".into(),
                _ => digest::dollars(amount).into(),
            },
            unit => exact(unit, amount, output),
        };
        Self {
            reserve,
            default: budget.is_default,
            subject: subject_of(&key),
            connection: key.connection,
            limit: exact(measure.unit(), budget.limit, output),
            unit: measure.unit().name(),
            period: measure.period(),
            spent: number(usage.spent),
            leased: number(usage.leased),
            left: number(usage.left),
            refused: (status.refused > 0).then(|| number(status.refused)),
            resets_at: instant(usage.resets_ms / 1_000),
        }
    }
}

pub async fn list(args: &ListArgs, output: Output) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let request = v1::ListBudgetsRequest {
        agent: match (args.agent.as_ref().or(args.name.as_ref()), &args.person) {
            (Some(name), _) => agent_id(&client, name).await?,
            (None, Some(name)) => find_person(&client, name).await?,
            (None, None) => String::new(),
        },
        owner: args.owner.clone().unwrap_or_default(),
        connection: args.connection.clone().unwrap_or_default(),
        min_revision: args.read.min_revision(),
        ..v1::ListBudgetsRequest::default()
    };
    let mut budgets = list_budgets(&client, request).await?;
    let left = |status: &v1::BudgetStatus| {
        status
            .budget
            .as_ref()
            .and_then(|it| it.usage)
            .map_or(0, |it| it.left)
    };
    budgets.retain(|status| !args.exhausted || left(status) == 0 || status.refused > 0);
    budgets.retain(|it| !args.each_person || it.budget.as_ref().is_some_and(is_for_each_person));
    let views: Vec<_> = budgets
        .iter()
        .map(|it| BudgetView::new(it, output))
        .collect();
    let is_blocking = views.iter().any(|view| view.refused.is_some());
    let refused = is_blocking.then_some(("refused call", "/refused"));
    let has_other_rule = views
        .iter()
        .any(|view| view.reserve.is_some_and(|it| it != "incremental"));
    let rule = has_other_rule.then_some(("reserve", "/reserve"));
    let default = views
        .iter()
        .any(|it| it.default.is_some())
        .then_some(("default", "/default"));
    output.list(
        &views,
        &Vec::from_iter(
            COLUMNS
                .into_iter()
                .chain(default)
                .chain(rule)
                .chain(refused),
        ),
    )
}

/// The budgets that limit an agent: its own, and those of its templates and owners.
pub async fn of_agent(
    client: &Client,
    agent: &v1::Agent,
) -> Result<Vec<v1::BudgetStatus>, Failure> {
    let Some(spec) = &agent.spec else {
        return Ok(Vec::new());
    };
    let agents = [&spec.id].into_iter().chain(&agent.templates);
    let agents = agents.map(|id| v1::ListBudgetsRequest {
        agent: id.clone(),
        ..v1::ListBudgetsRequest::default()
    });
    let owners = spec.owners.iter().map(|name| v1::ListBudgetsRequest {
        owner: name.clone(),
        ..v1::ListBudgetsRequest::default()
    });
    let mut budgets = Vec::new();
    for request in agents.chain(owners) {
        budgets.extend(list_budgets(client, request).await?);
    }
    Ok(budgets)
}
