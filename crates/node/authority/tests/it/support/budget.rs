//! Budgets.

use chancery_authority::{
    BudgetKey, BudgetPeriod, BudgetSubject, BudgetUnit, Command, ModelPrice, PriceList, PriceRate,
    SliceReport,
};
use chancery_credential::Revision;

/// The key of a daily call budget. `subject` is an agent's name, `owner:NAME` or `each person`.
pub fn calls(subject: &str, connection: &str) -> BudgetKey {
    BudgetKey {
        connection: connection.parse().unwrap(),
        subject: match subject.strip_prefix("owner:") {
            Some(name) => BudgetSubject::Owner(super::owner(name)),
            None if subject == "each person" => BudgetSubject::EachPerson,
            None => BudgetSubject::Agent(super::agent_id(subject)),
        },
        unit: BudgetUnit::Calls,
        period: BudgetPeriod::Day,
    }
}

pub fn put(subject: &str, connection: &str, limit: u64) -> Command {
    let key = calls(subject, connection);
    Command::PutBudget {
        key,
        limit,
        reservation: None,
    }
}

pub fn remove(subject: &str, connection: &str) -> Command {
    Command::RemoveBudget(calls(subject, connection))
}

/// A gateway's first request for a slice of a person's share of a budget.
pub fn first_report(budget: Revision, person: &str) -> SliceReport {
    SliceReport {
        budget,
        slice: 1,
        sequence: 1,
        spent: 0,
        wanted: 1_000,
        needed: 1_000,
        is_new: true,
        overdraft: Default::default(),
        person: Some(super::people::person_id(person)),
    }
}

/// Gives each model one price for all items.
pub fn prices(connection: &str, replaces: u64, models: &[(&str, u64)]) -> Command {
    let model = |&(name, price): &(&str, u64)| ModelPrice {
        name: name.to_owned(),
        patterns: vec![name.to_owned()],
        rates: vec![PriceRate {
            prices: [price; 10],
            ..PriceRate::default()
        }],
        is_manual: true,
        max_output: None,
        tokens_per_second: None,
    };
    let list = PriceList {
        connection: connection.parse().unwrap(),
        models: models.iter().map(model).collect(),
        revision: Revision(replaces),
        as_of: None,
    };
    Command::PutPrices(list.into())
}
