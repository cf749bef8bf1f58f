//! `BudgetService`: budgets, and the slices that gateways lease of them.

mod lease;
mod list;
pub(crate) mod messages;
mod prices;

use chancery_authority::{BudgetUnit, Command};
use chancery_server_listener::scheduler::FairScheduler;
use chancery_server_replica::{Replica, parse};
use chancery_wire::v1::{self, budget_service_server::BudgetService};
use tonic::{Request, Response, Status};

use self::messages::{read_key, read_put};
pub(crate) use self::{
    lease::LEASE_REQUEST_BYTES,
    messages::budget_message,
    prices::{PRICES_REQUEST_BYTES, price_list_message},
};
use crate::split;

/// The `BudgetService` and `PriceService` of a node.
#[derive(Clone)]
pub(crate) struct Budgets {
    pub replica: Replica,
    pub scheduler: FairScheduler,
}

#[tonic::async_trait]
impl BudgetService for Budgets {
    async fn put_budget(
        &self,
        request: Request<v1::PutBudgetRequest>,
    ) -> Result<Response<v1::PutBudgetResponse>, Status> {
        let (caller, mut message) = split(request)?;
        let meta = message.meta.take();
        let command = read_put(message)?;
        let committed = self.replica.commit(&caller, meta, command).await?;
        Ok(Response::new(v1::PutBudgetResponse { committed }))
    }

    async fn remove_budget(
        &self,
        request: Request<v1::RemoveBudgetRequest>,
    ) -> Result<Response<v1::RemoveBudgetResponse>, Status> {
        let (caller, message) = split(request)?;
        let command = Command::RemoveBudget(read_key(parse::required("key", message.key)?)?);
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::RemoveBudgetResponse { committed }))
    }

    async fn list_budgets(
        &self,
        request: Request<v1::ListBudgetsRequest>,
    ) -> Result<Response<v1::ListBudgetsResponse>, Status> {
        let (caller, message) = split(request)?;
        // A client of this method would misread a money budget, or remove it as unlisted.
        let is_known = |unit| matches!(unit, BudgetUnit::Calls | BudgetUnit::Tokens);
        let listed = self.list(&caller, &message, is_known).await?;
        Ok(Response::new(v1::ListBudgetsResponse {
            consistency_token: listed.consistency_token,
            budgets: listed
                .statuses
                .into_iter()
                .filter_map(|it| it.budget)
                .collect(),
            next_page_token: listed.next_page_token,
        }))
    }

    async fn list_budget_statuses(
        &self,
        request: Request<v1::ListBudgetStatusesRequest>,
    ) -> Result<Response<v1::ListBudgetStatusesResponse>, Status> {
        let (caller, message) = split(request)?;
        let query = message.query.unwrap_or_default();
        self.list(&caller, &query, |_| true)
            .await
            .map(Response::new)
    }

    async fn lease_budgets(
        &self,
        request: Request<v1::LeaseBudgetsRequest>,
    ) -> Result<Response<v1::LeaseBudgetsResponse>, Status> {
        let (caller, message) = split(request)?;
        let leases = self.lease(&caller, &message).await?;
        Ok(Response::new(v1::LeaseBudgetsResponse { leases }))
    }
}
