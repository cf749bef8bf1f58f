//! Budgets.

use chancery_authority::{BudgetKey, BudgetPeriod, BudgetSubject, BudgetUnit, Command};

/// The key of a daily call budget. `subject` is an agent's name or `owner:NAME`.
pub fn calls(subject: &str, connection: &str) -> BudgetKey {
    BudgetKey {
        connection: connection.parse().unwrap(),
        subject: match subject.strip_prefix("owner:") {
            Some(name) => BudgetSubject::Owner(super::owner(name)),
            None => BudgetSubject::Agent(super::agent_id(subject)),
        },
        unit: BudgetUnit::Calls,
        period: BudgetPeriod::Day,
    }
}

pub fn put(subject: &str, connection: &str, limit: u64) -> Command {
    let key = calls(subject, connection);
    Command::PutBudget { key, limit }
}

pub fn remove(subject: &str, connection: &str) -> Command {
    Command::RemoveBudget(calls(subject, connection))
}
