//! Lists, sets and removes budgets.

pub mod syntax;

use chancery_client::{
    Client,
    v1::{self, budget_key::Subject},
};

use crate::{Failure, pages, write::WriteRequest};

const PAGE: u32 = 1_000;

/// Lists all matching budgets, including those for each person.
pub async fn list_budgets(
    client: &Client,
    mut request: v1::ListBudgetsRequest,
) -> Result<Vec<v1::BudgetStatus>, Failure> {
    request.page_size = PAGE;
    request.with_defaults = Some(true);
    let mut budgets = Vec::new();
    pages::for_each(client, request, |budget| budgets.push(budget)).await?;
    Ok(budgets)
}

/// Whether a budget refuses calls until it resets or is raised.
pub fn is_exhausted(status: &v1::BudgetStatus) -> bool {
    let usage = status.budget.as_ref().and_then(|it| it.usage.as_ref());
    status.refused > 0 || usage.is_some_and(|it| it.left == 0)
}

/// Finds the budget with this key. For a person, the result may be the default budget that applies
/// to each person separately (`--each-person`).
pub async fn find(client: &Client, key: &v1::BudgetKey) -> Result<Option<v1::Budget>, Failure> {
    let mut request = v1::ListBudgetsRequest::default();
    request.connection.clone_from(&key.connection);
    match key.subject.clone() {
        Some(Subject::Agent(id)) => request.agent = id,
        Some(Subject::Owner(name)) => request.owner = name,
        Some(Subject::EachPerson(_)) | None => {}
    }
    let statuses = list_budgets(client, request).await?;
    let mut budgets = statuses.into_iter().filter_map(|it| it.budget);
    Ok(budgets.find(|it| it.key.as_ref() == Some(key)))
}

/// Sends the command that sets a budget or, without a limit, removes it.
pub async fn send_budget(
    client: &Client,
    write: &WriteRequest,
    key: v1::BudgetKey,
    limit: Option<u64>,
    rule: Option<v1::ReservationRule>,
) -> Result<v1::Committed, Failure> {
    let key = Some(key);
    let committed = match limit {
        Some(limit) => {
            let request = v1::PutBudgetRequest {
                key,
                limit,
                reservation: rule.map(i32::from),
                ..Default::default()
            };
            write.send(client.send(request)).await?.committed
        }
        None => {
            let request = v1::RemoveBudgetRequest {
                key,
                ..Default::default()
            };
            write.send(client.send(request)).await?.committed
        }
    };
    committed.ok_or_else(|| Failure::unexpected("commitment"))
}
