//! Reads every page of a paginated list.

use chancery_client::{Client, Error, v1};

/// The request of a paginated RPC.
pub trait ListRequest: Clone {
    /// The type of the listed objects.
    type Item;

    /// Fetches one page. Returns its items, and the request for the next page if there is one.
    fn page(self, client: &Client) -> impl Future<Output = Result<Page<Self>, Error>>;
}

/// The items of one page, and the request for the next page.
pub type Page<R> = (Vec<<R as ListRequest>::Item>, Option<R>);

macro_rules! list_request {
    ($request:ident, $method:ident, $items:ident: $item:ident) => {
        impl ListRequest for v1::$request {
            type Item = v1::$item;

            async fn page(mut self, client: &Client) -> Result<Page<Self>, Error> {
                let page = client.$method(self.clone()).await?;
                self.page_token = page.next_page_token;
                Ok((page.$items, (!self.page_token.is_empty()).then_some(self)))
            }
        }
    };
}

list_request!(ListRequest, send, agents: Agent);
list_request!(ListBudgetsRequest, budget_page, statuses: BudgetStatus);
list_request!(ListGrantSetsRequest, send, grant_sets: GrantSet);
list_request!(ListHistoryRequest, send, entries: HistoryEntry);
list_request!(ListInstancesRequest, send, instances: Instance);
list_request!(ListOwnersRequest, send, owners: Owner);
list_request!(ListPrincipalsRequest, send, principals: Principal);

/// Calls `visit` for each item of the list, holding one page in memory at a time.
pub async fn for_each<R: ListRequest>(
    client: &Client,
    request: R,
    mut visit: impl FnMut(R::Item),
) -> Result<(), Error> {
    let mut next = Some(request);
    while let Some(request) = next {
        let (items, following) = request.page(client).await?;
        items.into_iter().for_each(&mut visit);
        next = following;
    }
    Ok(())
}

/// Returns all items of the list.
pub async fn all<R: ListRequest>(client: &Client, request: R) -> Result<Vec<R::Item>, Error> {
    let mut items = Vec::new();
    for_each(client, request, |item| items.push(item)).await?;
    Ok(items)
}
