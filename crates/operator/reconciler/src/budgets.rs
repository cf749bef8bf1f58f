//! Parses the `budgets` lists in the TOML files and plans their changes. A budget that is missing
//! from its subject's list is removed.

use std::collections::{BTreeMap, BTreeSet};

use chancery_admin::{
    Failure, Notes,
    actions::budget::coverage_warning,
    budget::{
        list_budgets,
        syntax::{Measure, RULES, describe, rule_of, subject_of},
    },
    connection::{Registry, delivery},
};
use chancery_budget::{ALL_CONNECTIONS, Unit};
use chancery_client::{
    Client,
    v1::{self, budget_key::Subject},
};

use crate::{
    files::DesiredState,
    plan::{Change, Planned},
};

/// A budget in a file.
#[derive(Debug)]
pub struct DesiredBudget {
    connection: String,
    limit: u64,
    measure: Measure,
    /// `None` keeps the budget's rule for reservations.
    rule: Option<v1::ReservationRule>,
}

/// Reads lines such as `openai 10k calls/day` or `5 usd/day reserve=worst-case`.
pub fn parse(lines: &[String]) -> Result<Vec<DesiredBudget>, String> {
    let mut budgets: Vec<DesiredBudget> = Vec::new();
    for line in lines {
        let mut words = Vec::from_iter(line.split_whitespace());
        let rule = words
            .pop_if(|word| word.starts_with("reserve="))
            .and_then(|word| word.split_once('='));
        let (connection, limit, measure) = match words[..] {
            [connection, limit, measure] => (Some(connection), limit, measure),
            [limit, measure] => (None, limit, measure),
            _ => {
                return Err(format!(
                    "the budget `{line}` must have the form [CONNECTION] AMOUNT UNIT/PERIOD [reserve=RULE], such \
                 as `openai 10k calls/day` or `20 usd/day`"
                ));
            }
        };
        let measure: Measure = measure.parse()?;
        let connection = measure.connection(connection)?;
        if (budgets.iter()).any(|it| it.connection == connection && it.measure == measure) {
            return Err(format!(
                "there are two budgets of {measure} at {connection}"
            ));
        }
        budgets.push(DesiredBudget {
            connection: connection.to_owned(),
            limit: measure.limit(limit)?,
            measure,
            rule: rule.map(|(_, name)| measure.rule(name)).transpose()?,
        });
    }
    Ok(budgets)
}

/// Each subject whose budgets the files list.
fn lists(desired: &DesiredState) -> impl Iterator<Item = (Subject, &Vec<DesiredBudget>)> {
    let owners = desired.owner_budgets.iter();
    let owners = owners.map(|(name, list)| (Subject::Owner(name.clone()), list));
    let agents = desired.agents.iter();
    let people = desired.person_budgets.iter();
    let people = people.map(|list| (Subject::EachPerson(true), list));
    owners.chain(people).chain(
        agents.filter_map(|(id, it)| Some((Subject::Agent(id.clone()), it.budgets.as_ref()?))),
    )
}

/// Adds the changes of budgets to a plan. Files without a `budgets` list cause no call.
pub async fn extend(
    client: &Client,
    desired: &DesiredState,
    planned: &mut Vec<Planned>,
    notes: Notes,
) -> Result<(), Failure> {
    if lists(desired).next().is_none() {
        return Ok(());
    }
    let registry = Registry::read(client, String::new()).await?;
    let added = planned.iter().filter_map(|step| match &step.change {
        Change::PutConnection(put) => Some(&put.spec.as_ref()?.name),
        _ => None,
    });
    let added: BTreeSet<_> = added.collect();
    for budget in lists(desired).flat_map(|(_, list)| list) {
        if budget.connection != ALL_CONNECTIONS && !added.contains(&budget.connection) {
            registry.get(&budget.connection)?;
        }
    }
    let found = list_budgets(client, v1::ListBudgetsRequest::default()).await?;
    let found: Vec<_> = found.into_iter().filter_map(|it| it.budget).collect();
    insert(desired, &found, planned);
    let written = desired.connections.values().map(|it| &it.spec);
    let specs = BTreeMap::from_iter(registry.specs().chain(written).map(|it| (&it.name, it)));
    let has_prices = |name: &str| registry.is_model_api(name) || desired.prices.contains_key(name);
    let mut warned = BTreeSet::new();
    for step in planned {
        if let Change::Budget {
            key,
            limit: Some(_),
            ..
        } = &step.change
            && warned.insert((&key.connection, Unit::of(key) == Unit::Tokens))
            && let Some((cause, text)) = coverage_warning(key, specs.values().copied(), has_prices)
        {
            notes.warn(cause, &format!("budget {}: {text}", step.view.name));
        }
    }
    Ok(())
}

/// Inserts the budget changes into the plan. New and lower budgets come before the agents and
/// grants that they limit. Higher and removed budgets come after them, so that an interrupted run
/// never allows more than the old or the new state.
pub fn insert(desired: &DesiredState, found: &[v1::Budget], planned: &mut Vec<Planned>) {
    let found = found
        .iter()
        .filter_map(|it| Some((it.key.as_ref()?, it)))
        .filter(|(key, _)| Unit::of(key) != Unit::Unknown);
    let mut found: BTreeMap<_, _> = found.map(|it| (describe(it.0), it)).collect();
    let (mut tighter, mut looser, mut listed) = (Vec::new(), Vec::new(), BTreeSet::new());
    for (subject, list) in lists(desired) {
        listed.insert(subject_of(&v1::BudgetKey {
            subject: Some(subject.clone()),
            ..v1::BudgetKey::default()
        }));
        for budget in list {
            let key = budget.measure.key(subject.clone(), &budget.connection);
            let (name, limit) = (describe(&key), budget.limit);
            let change = Change::Budget {
                key,
                limit: Some(limit),
                rule: budget.rule,
            };
            let text = |amount| budget.measure.unit().exact(amount);
            let rule = RULES
                .iter()
                .find(|(_, rule)| budget.rule == Some(*rule))
                .map(|(name, _)| *name);
            let (steps, action, difference) = match found.remove(&name) {
                None => {
                    let rule = rule
                        .map(|name| format!(", reserve {name}"))
                        .unwrap_or_default();
                    (&mut tighter, "add", format!("limit {}{rule}", text(limit)))
                }
                Some((_, old)) => {
                    let rules = rule_of(old).zip(rule).filter(|(old, new)| old != new);
                    let limits = (old.limit != limit)
                        .then(|| format!("limit: {} → {}", text(old.limit), text(limit)));
                    let changes = Vec::from_iter(
                        limits
                            .into_iter()
                            .chain(rules.map(|(old, new)| format!("reserve: {old} → {new}"))),
                    );
                    if changes.is_empty() {
                        continue;
                    }
                    let is_tighter =
                        limit <= old.limit && rules.is_none_or(|(_, new)| new == "worst-case");
                    (
                        if is_tighter {
                            &mut tighter
                        } else {
                            &mut looser
                        },
                        "change",
                        changes.join(", "),
                    )
                }
            };
            steps.push(Planned::new(action, "budget", &name, difference, change));
        }
    }
    for (name, (key, old)) in found {
        if listed.contains(&subject_of(key)) {
            let old = Unit::of(key).exact(old.limit);
            let (key, difference) = (key.clone(), format!("limit: {old} → none"));
            let change = Change::Budget {
                key,
                limit: None,
                rule: None,
            };
            looser.push(Planned::new("remove", "budget", &name, difference, change));
        }
    }
    let mut insert_before = |steps: Vec<Planned>, is_later: fn(&Change) -> bool| {
        let at = planned.iter().position(|step| is_later(&step.change));
        let at = at.unwrap_or(planned.len());
        planned.splice(at..at, steps);
    };
    insert_before(tighter, |it| {
        !matches!(
            it,
            Change::PutGateway(_) | Change::PutConnection(_) | Change::AddOwner(_)
        )
    });
    insert_before(looser, |it| matches!(it, Change::RemoveConnection(_)));
}

/// Waits briefly for gateways to receive the budget change whose consistency token is `last`, and
/// warns about those that have not.
pub async fn confirm(client: &Client, last: Option<String>, notes: Notes) -> Result<(), Failure> {
    let Some(token) = last else {
        return Ok(());
    };
    let gateways = delivery::wait_for_budget(client, &token).await?;
    delivery::report(&gateways, notes)
}
