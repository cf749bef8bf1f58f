//! Budgets, which limit the calls, model tokens or spending of an agent or an owner, and prices.

use crate::{Client, Error, v1};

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
    /// Shorthand for [`Self::list_budget_statuses`] with only a query.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub async fn budget_page(
        &self,
        query: v1::ListBudgetsRequest,
    ) -> Result<v1::ListBudgetStatusesResponse, Error> {
        self.send(v1::ListBudgetStatusesRequest {
            query: Some(query),
            ..Default::default()
        })
        .await
    }
}
