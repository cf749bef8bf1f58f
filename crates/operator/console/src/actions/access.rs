//! Prepares the requests that add a grant and raise a budget.

use chancery_admin::{budget::syntax::Measure, grant::Grant};
use chancery_client::{
    Client,
    api::{self, budget_key::Subject},
};

use crate::problem::Problem;

/// Reads a budget's name, as `syntax::describe` writes it.
pub(super) fn key_of(name: &str) -> Option<api::BudgetKey> {
    let [subject, connection, measure]: [&str; 3] =
        Vec::from_iter(name.split(' ')).try_into().ok()?;
    let subject = match subject.split_once(':') {
        Some(("agent", id)) => Subject::Agent(id.to_owned()),
        Some(("owner", name)) => Subject::Owner(name.to_owned()),
        None if subject == chancery_admin::budget::syntax::EACH_PERSON => Subject::EachPerson(true),
        _ => return None,
    };
    Some(measure.parse::<Measure>().ok()?.key(subject, connection))
}

pub(crate) async fn budget_of(
    client: &Client,
    key: &api::BudgetKey,
) -> Result<api::Budget, Problem> {
    let mut request = api::ListBudgetsRequest::default();
    request.connection.clone_from(&key.connection);
    request.with_defaults = Some(true);
    match key.subject.clone() {
        Some(Subject::Agent(id)) => request.agent = id,
        Some(Subject::Owner(name)) => request.owner = name,
        Some(Subject::EachPerson(_)) | None => {}
    }
    let listed = client.current_budget_page(request).await?.statuses;
    let mut budgets = listed.into_iter().filter_map(|it| it.budget);
    let found = budgets.find(|it| it.key.as_ref() == Some(key));
    found.ok_or_else(|| Problem::new("This budget no longer exists.", ""))
}

/// The request that raises a limit. It leaves out the rule for reservations, which therefore stays.
pub(super) async fn raise(
    client: &Client,
    key: &api::BudgetKey,
    limit: &str,
) -> Result<api::PutBudgetRequest, Problem> {
    let (measure, budget) = (Measure::of(key), budget_of(client, key).await?);
    let limit = measure.limit(limit).map_err(|why| Problem::new(why, ""))?;
    if limit <= budget.limit {
        let held = measure.unit().quantity(budget.limit);
        let what = format!("Nothing was done: the limit is already {held}.");
        return Err(Problem::new(what, "“chancery budget set” can lower it."));
    }
    Ok(api::PutBudgetRequest {
        key: Some(key.clone()),
        limit,
        ..Default::default()
    })
}

/// The request that adds a grant, unless the agent changes in the meantime.
pub(super) async fn allow(
    client: &Client,
    agent: &str,
    grant: &str,
) -> Result<api::UpdateRequest, Problem> {
    let Grant(grant) = grant.parse().map_err(|why: String| Problem::new(why, ""))?;
    let request = api::GetRequest {
        id: agent.to_owned(),
        ..Default::default()
    };
    let former = client.send(request).await?.agent.unwrap_or_default();
    let mut spec = former.spec.unwrap_or_default();
    if !spec.grants.contains(&grant) {
        spec.grants.push(grant);
    }
    Ok(api::UpdateRequest {
        agent: Some(spec),
        changed_at: former.changed_at,
        ..Default::default()
    })
}
