//! Budgets, which limit the calls or model tokens of an agent or an owner at a connection.

methods! {
    /// Creates a budget, or changes its limit.
    fn put_budget(PutBudgetRequest) -> Command<PutBudgetResponse> = "BudgetService/PutBudget";

    /// Removes a budget.
    fn remove_budget(RemoveBudgetRequest) -> Command<RemoveBudgetResponse>
        = "BudgetService/RemoveBudget";

    /// Lists one page of budgets, with what is spent and what is left.
    fn list_budgets(ListBudgetsRequest) -> Call<ListBudgetsResponse> = "BudgetService/ListBudgets";

    /// Reports what a gateway has spent, and leases or returns slices. Only a gateway may call it.
    fn lease_budgets(LeaseBudgetsRequest) -> Call<LeaseBudgetsResponse>
        = "BudgetService/LeaseBudgets";
}
