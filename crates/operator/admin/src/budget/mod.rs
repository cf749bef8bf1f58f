//! Lists, sets and removes budgets.

pub mod syntax;

use chancery_client::{Client, v1};

use crate::{Failure, is_unsupported, pages, write::WriteRequest};

const PAGE: u32 = 1_000;

/// Lists all matching budgets. The list is empty if the node's release predates budgets.
pub async fn list_budgets(
    client: &Client,
    mut request: v1::ListBudgetsRequest,
) -> Result<Vec<v1::BudgetStatus>, Failure> {
    request.page_size = PAGE;
    let mut budgets = Vec::new();
    match pages::for_each(client, request, |budget| budgets.push(budget)).await {
        Err(error) if !(is_unsupported(&error) && budgets.is_empty()) => Err(error.into()),
        _ => Ok(budgets),
    }
}

/// Sends the command that sets a budget or, without a limit, removes it.
pub async fn send_budget(
    client: &Client,
    write: &WriteRequest,
    key: v1::BudgetKey,
    limit: Option<u64>,
) -> Result<v1::Committed, Failure> {
    let (meta, key) = (write.meta(), Some(key));
    let committed = match limit {
        Some(limit) => {
            let request = v1::PutBudgetRequest { meta, key, limit };
            write.send(client.put_budget(request)).await?.committed
        }
        None => {
            let request = v1::RemoveBudgetRequest { meta, key };
            write.send(client.remove_budget(request)).await?.committed
        }
    };
    committed.ok_or_else(|| Failure::unexpected("commitment"))
}
