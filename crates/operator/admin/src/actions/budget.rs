//! Sets or removes a budget.

use chancery_budget::{ALL_CONNECTIONS, Unit};
use chancery_client::{
    Client,
    api::{self, budget_key::Subject},
    reasons,
};

use crate::{Failure, Notes, agent::get_agent, connection::Registry};

/// Warns if a budget will refuse calls whatever is left of it, or covers less than it may seem to.
pub fn warn(registry: &Registry, key: &api::BudgetKey, notes: Notes) {
    if key.connection == ALL_CONNECTIONS {
        let names = registry
            .specs()
            .filter(|it| it.mcp_path.is_empty())
            .map(|it| it.name.as_str());
        let others = Vec::from_iter(names.filter(|name| !registry.is_model_api(name)));
        if !others.is_empty() {
            notes.note_always(&format!(
                "not covered, because they are not known as model APIs and have no prices: {}",
                others.join(", ")
            ));
        }
    } else if Unit::of(key) == Unit::Tokens
        && !registry.requirements.is_empty()
        && !registry.is_model_api(&key.connection)
    {
        notes.note_always(
            "warning: this connection is not known as a model API. Calls whose usage cannot be \
             counted are refused",
        );
    }
}

pub async fn has_known_subject(client: &Client, key: &api::BudgetKey) -> Result<bool, Failure> {
    match &key.subject {
        Some(Subject::Agent(id)) => match get_agent(client, id, String::new()).await {
            Err(failure) if failure.reason == reasons::AGENT_UNKNOWN => Ok(false),
            found => found.map(|_| true),
        },
        Some(Subject::EachPerson(_)) => Ok(true),
        Some(Subject::Owner(name)) => {
            let mut request = api::ListOwnersRequest::default();
            loop {
                let page = client.send(request.clone()).await?;
                let is_known = page.owners.iter().any(|owner| owner.name == *name);
                if is_known || page.next_page_token.is_empty() {
                    return Ok(is_known);
                }
                request.page_token = page.next_page_token;
            }
        }
        None => Ok(false),
    }
}
