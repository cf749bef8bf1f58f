//! Budgets, which limit the calls, model tokens or spending of an agent or an owner, and prices.

use crate::{Client, Error, api, v1};

methods! {
    /// Creates a budget, or changes its limit.
    fn put_budget(PutBudgetRequest) -> Command<PutBudgetResponse> = "BudgetService/PutBudget";

    /// Removes a budget.
    fn remove_budget(RemoveBudgetRequest) -> Command<RemoveBudgetResponse>
        = "BudgetService/RemoveBudget";

    /// Lists one page of the budgets of calls and tokens, with what is spent and what is left.
    fn list_budgets(ListBudgetsRequest) -> Call<ListBudgetsResponse> = "BudgetService/ListBudgets";

    /// Lists one page of the budgets in every unit, including money.
    fn list_budget_statuses(ListBudgetStatusesRequest) -> Call<ListBudgetStatusesResponse>
        = "BudgetService/ListBudgetStatuses";

    /// Replaces the prices of a connection.
    fn put_prices(PutPricesRequest) -> Command<PutPricesResponse> = "PriceService/PutPrices";

    /// Returns the prices of a connection.
    fn get_prices(GetPricesRequest) -> Call<GetPricesResponse> = "PriceService/GetPrices";

    /// Reports what a gateway has spent, and leases or returns slices. Only a gateway may call it.
    fn lease_budgets(LeaseBudgetsRequest) -> Call<LeaseBudgetsResponse>
        = "BudgetService/LeaseBudgets";
}

impl Client {
    /// As [`Self::list_budget_statuses`], but also works with nodes of releases before money budgets.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub async fn budget_page(
        &self,
        query: v1::ListBudgetsRequest,
    ) -> Result<v1::ListBudgetStatusesResponse, Error> {
        Ok(self.current_budget_page(query.into()).await?.to_released())
    }

    /// [`Self::budget_page`] with today's types.
    #[doc(hidden)]
    pub async fn current_budget_page(
        &self,
        query: api::ListBudgetsRequest,
    ) -> Result<api::ListBudgetStatusesResponse, Error> {
        let request = api::ListBudgetStatusesRequest {
            query: Some(query.clone()),
            ..Default::default()
        };
        let listed = match self.send(request).await {
            Err(error) if error.is_unknown_method() => self.send(query).await?,
            response => return response,
        };
        let status = |budget| api::BudgetStatus {
            budget: Some(budget),
            ..Default::default()
        };
        Ok(api::ListBudgetStatusesResponse {
            consistency_token: listed.consistency_token,
            statuses: listed.budgets.into_iter().map(status).collect(),
            next_page_token: listed.next_page_token,
        })
    }
}
