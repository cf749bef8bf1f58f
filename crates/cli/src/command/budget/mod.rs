//! `chancery budget`: limits the calls, model tokens or spending of an agent, an owner or a person.

pub(super) mod read;

use chancery_admin::{
    Failure,
    actions::budget::SetBudget,
    budget::syntax::{Measure, RULES, describe},
    caller::agent_id,
    connection::delivery::{self, Delivery},
    person::find_person,
    write::CommittedView,
};
use chancery_budget::Unit;
use chancery_client::v1::{self, budget_key::Subject};
use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::Value;

use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    verb::Verb,
    write_args::WriteArgs,
};

/// Budgets.
#[derive(Debug, Subcommand)]
pub enum BudgetCommand {
    /// Create a budget, or change its limit
    ///
    /// AMOUNT is a number such as 10000, 10,000, 10k or 5M. UNIT is `calls`, `tokens` (model
    /// tokens, input and output together) or `usd`. PERIOD is `hour`, `day` or `month`, by the
    /// calendar in UTC. What was spent in the current period stays spent.
    ///
    /// A budget in `usd` without CONNECTION covers all model APIs together. A connection that has no
    /// prices yet gets those that ship with Chancery: see `chancery price`.
    ///
    /// The command gives each reachable gateway 5 seconds to confirm that it has the budget.
    /// Raising a budget may need two-person approval.
    #[command(
        override_usage = "chancery budget set [OPTIONS] <AGENT|--owner NAME|--person NAME|--each-person> [CONNECTION] <AMOUNT> <UNIT/PERIOD>"
    )]
    #[command(visible_aliases = ["add", "update"])]
    Set(SetArgs),
    /// List budgets, with what is spent and what is left
    ///
    /// Gateways report what they have spent every few seconds.
    List(read::ListArgs),
    /// Remove a budget, and with it the limit
    #[command(
        override_usage = "chancery budget remove [OPTIONS] <AGENT|--owner NAME|--person NAME|--each-person> [CONNECTION] <UNIT/PERIOD>"
    )]
    Remove(ChangeArgs),
}

/// Arguments of `budget set`.
#[derive(Debug, Args)]
pub struct SetArgs {
    /// What a model call reserves [default: the budget's present rule, or `incremental` for a new one]
    ///
    /// With `incremental`, a stream reserves as it goes, and is cut if the budget runs out. With
    /// `worst-case`, every call reserves its maximum output, or else its model's. With `requested`, it
    /// reserves its maximum output, or else 4,096 tokens.
    #[arg(long, value_name = "RULE", value_parser = RULES.map(|it| it.0))]
    reserve: Option<String>,
    #[command(flatten)]
    change: ChangeArgs,
}

/// Arguments of `budget set` and `budget remove`.
#[derive(Debug, Args)]
pub struct ChangeArgs {
    /// The agent unless an option names the subject, the connection, the amount for `set`, and UNIT/PERIOD
    #[arg(required = true, value_name = "BUDGET")]
    words: Vec<String>,
    /// The budget is shared by all agents of this owner
    #[arg(long, value_name = "NAME")]
    owner: Option<String>,
    /// The budget is for all that agents do for this person, in place of the one for each person
    #[arg(long, value_name = "NAME", conflicts_with = "owner")]
    person: Option<String>,
    /// Every person has this budget separately, for all that agents do for them
    #[arg(long, conflicts_with_all = ["owner", "person"])]
    each_person: bool,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct ChangeView {
    budget: String,
    /// `None` after a removal.
    limit: Option<Value>,
    previous_limit: Option<Value>,
    /// The rule for reservations, if the command has set one.
    #[serde(skip_serializing_if = "Option::is_none")]
    reserve: Option<&'static str>,
    committed: CommittedView,
    gateways: Vec<Delivery>,
}

const COLUMNS: [Column; 7] = [
    ("budget", "/budget"),
    ("limit", "/limit"),
    ("previous limit", "/previous_limit"),
    ("reserve", "/reserve"),
    ("gateways", "/gateways"),
    ("state", "/committed/reached"),
    ("consistency token", "/committed/consistency_token"),
];

impl BudgetCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Set(SetArgs {
                reserve,
                change: args,
            }) => {
                let (key, [limit]) = args.split::<1>("[CONNECTION] AMOUNT UNIT/PERIOD")?;
                let limit = Measure::of(&key).limit(limit).map_err(Failure::usage)?;
                let rule = reserve.as_ref().map(|name| Measure::of(&key).rule(name));
                change(
                    args,
                    key,
                    Some(limit),
                    rule.transpose().map_err(Failure::usage)?,
                    output,
                )
                .await
            }
            Self::List(args) => read::list(args, output).await,
            Self::Remove(args) => {
                let (key, _) = args.split::<0>("[CONNECTION] UNIT/PERIOD")?;
                change(args, key, None, None, output).await
            }
        }
    }
}

impl ChangeArgs {
    /// Splits the arguments into the budget's key and the `N` words before UNIT/PERIOD. `form` is the
    /// usage text for errors.
    fn split<const N: usize>(&self, form: &str) -> Result<(v1::BudgetKey, &[String; N]), Failure> {
        let named = (self.owner.clone().map(Subject::Owner))
            .or(self.person.clone().map(Subject::Agent))
            .or(self.each_person.then_some(Subject::EachPerson(true)));
        let split = match (named, self.words.as_slice()) {
            (Some(subject), rest) => Some((subject, rest)),
            // Accept the `owner:` and `agent:` prefixes that `budget list` prints.
            (None, [subject, rest @ ..]) => Some(match subject.split_once(':') {
                Some(("owner", name)) => (Subject::Owner(name.to_owned()), rest),
                Some(("agent", id)) => (Subject::Agent(id.to_owned()), rest),
                _ => (Subject::Agent(subject.clone()), rest),
            }),
            (None, []) => None,
        };
        let expected = format!("expected AGENT {form}, or --owner NAME {form}");
        let malformed =
            || Failure::usage(&expected).next("see `chancery budget --help` for examples");
        let Some((subject, [rest @ .., measure])) = split else {
            return Err(malformed());
        };
        let Some((connection @ ([] | [_]), words)) = rest.split_last_chunk::<N>() else {
            return Err(malformed());
        };
        let measure: Measure = measure.parse().map_err(Failure::usage)?;
        let connection = measure.connection(connection.first().map(String::as_str));
        let connection = connection.map_err(|why| Failure::usage(why).next(&expected))?;
        Ok((measure.key(subject, connection), words))
    }
}

/// Sets a budget or, without a limit, removes it. Then waits for the gateways.
async fn change(
    args: &ChangeArgs,
    mut key: v1::BudgetKey,
    limit: Option<u64>,
    rule: Option<v1::ReservationRule>,
    output: Output,
) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let is_person = args.person.is_some();
    if let Some(Subject::Agent(id)) = &mut key.subject {
        *id = match is_person {
            true => find_person(&client, id).await?,
            false => agent_id(&client, id).await?,
        };
    }
    let (budget, unit) = (describe(&key), Unit::of(&key));
    let check = |exists| match Verb::typed("budget") {
        Some(verb) => verb.check("budget", &budget, exists, &args.write),
        None => Ok(()),
    };
    let set = SetBudget {
        key,
        limit,
        rule,
        is_person,
    };
    let write = args.write.options();
    let done = set.run(&client, &write, check, &output).await?;
    let view = ChangeView {
        budget,
        limit: limit.map(|it| read::exact(unit, it, output)),
        previous_limit: done.previous_limit.map(|it| read::exact(unit, it, output)),
        reserve: RULES
            .iter()
            .find(|(_, known)| rule == Some(*known))
            .map(|(name, _)| *name),
        committed: done.committed,
        gateways: done.gateways,
    };
    output.record(&view, &COLUMNS)?;
    delivery::report(&view.gateways, output.notes())
}
