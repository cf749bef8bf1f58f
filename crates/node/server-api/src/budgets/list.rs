//! `ListBudgets`: all budgets for an operator, and for an agent those that limit it.

use std::sync::Arc;

use chancery_authority::{
    BudgetKey, BudgetPeriod, BudgetRecord, BudgetScope, BudgetSubject, BudgetUnit, State,
};
use chancery_credential::SpiffeId;
use chancery_server_listener::caller::{Caller, QuotaKey};
use chancery_server_replica::parse;
use chancery_wire::api;
use prost::Message as _;
use tonic::Status;

use super::{
    Budgets,
    messages::{budget_message, key_message, read_key},
};
use crate::{
    gateways::named_by_grants,
    page::{self, PAGE_BYTES},
};

impl Budgets {
    pub(super) async fn list(
        &self,
        caller: &Caller,
        request: &api::ListBudgetsRequest,
        has_unit: fn(BudgetUnit) -> bool,
    ) -> Result<api::ListBudgetStatusesResponse, Status> {
        let size = parse::page_size(request.page_size)?;
        let (after, filter) = (read_page_token(&request.page_token)?, Filter::of(request)?);
        let replica = &self.replica;
        replica.wait_for_min_revision(&request.min_revision).await?;
        let name = |record: &Arc<BudgetRecord>| page_token(&record.key);
        let find = |state: &State| {
            let is_matching =
                |it: &Arc<BudgetRecord>| has_unit(it.key.unit) && filter.matches(&it.key, state);
            let found = match caller.identity.agent() {
                // Examine only the agent's own budgets, because the page token reveals the last
                // budget examined.
                Some(agent) => {
                    let own = limiting(state, agent).into_iter();
                    let own = own.filter(|budget| Some(&budget.key) > after.as_ref());
                    page::find(own, size, is_matching, name)
                }
                None => {
                    let all = state.budgets_after(after.as_ref()).cloned();
                    page::find(all, size, is_matching, name)
                }
            };
            (found, state.calendar_ms())
        };
        let ((found, now_ms), revision) = replica.read_state(find).await?;
        let _permit = self.scheduler.take(QuotaKey::of(&caller.identity)).await;
        let entry = |record: &Arc<BudgetRecord>| api::BudgetStatus {
            budget: Some(budget_message(record, Some(record.ledger.usage(now_ms)))),
            refused: record.blocked_amount(now_ms).unwrap_or(0),
            ..Default::default()
        };
        let mut response = api::ListBudgetStatusesResponse::default();
        (response.statuses, response.next_page_token) = found.page(PAGE_BYTES, name, entry);
        response.consistency_token = replica.token_for(revision);
        Ok(response)
    }
}

struct Filter {
    connection: Option<BudgetScope>,
    subject: Option<BudgetSubject>,
}

impl Filter {
    fn of(request: &api::ListBudgetsRequest) -> Result<Self, Status> {
        let connection = match request.connection.as_str() {
            "" => None,
            name => Some(parse::field("connection", name)?),
        };
        let subject = match (request.agent.as_str(), request.owner.as_str()) {
            ("", "") => None,
            (id, "") => Some(BudgetSubject::Agent(parse::field("agent", id)?)),
            ("", name) => Some(BudgetSubject::Owner(parse::field("owner", name)?)),
            _ => {
                let why = "a budget has one subject, so set either `agent` or `owner`";
                return Err(parse::invalid("owner", why));
            }
        };
        Ok(Self {
            connection,
            subject,
        })
    }

    fn matches(&self, key: &BudgetKey, state: &State) -> bool {
        let is_covered = |scope: &BudgetScope| {
            key.connection == BudgetScope::All
                && scope.name().is_some_and(|it| state.is_model_api(it))
        };
        (self.connection.as_ref()).is_none_or(|it| *it == key.connection || is_covered(it))
            && (self.subject.as_ref()).is_none_or(|it| *it == key.subject)
    }
}

/// The budgets of an agent, its templates and its owners at the connections that its grants name,
/// in the order of their keys.
fn limiting(state: &State, id: &SpiffeId) -> Vec<Arc<BudgetRecord>> {
    let Some(agent) = state.agent(id) else {
        return Vec::new();
    };
    let agents = std::iter::once(id).chain(&agent.templates).cloned();
    let owners = agent.terms.owners.iter().cloned().map(BudgetSubject::Owner);
    let subjects: Vec<_> = agents.map(BudgetSubject::Agent).chain(owners).collect();
    let mut found = Vec::new();
    let named = named_by_grants(state, id).into_iter();
    let scopes = named.map(|it| BudgetScope::Connection(it.name.clone()));
    for scope in scopes.chain([BudgetScope::All]) {
        for subject in &subjects {
            // The lowest key that the subject can have at the connection.
            let first = BudgetKey {
                connection: scope.clone(),
                subject: subject.clone(),
                unit: BudgetUnit::Calls,
                period: BudgetPeriod::Hour,
            };
            let from_first =
                (state.budget(&first).into_iter()).chain(state.budgets_after(Some(&first)));
            let own = from_first.take_while(|it| {
                it.key.connection == first.connection && it.key.subject == *subject
            });
            found.extend(own.cloned());
        }
    }
    found.sort_by(|one, other| one.key.cmp(&other.key));
    found
}

/// Encodes a whole budget key as a page token, so that a listing can continue even if that budget
/// is removed.
fn page_token(key: &BudgetKey) -> String {
    hex::encode(key_message(key).encode_to_vec())
}

fn read_page_token(token: &str) -> Result<Option<BudgetKey>, Status> {
    if token.is_empty() {
        return Ok(None);
    }
    let bytes = hex::decode(token).ok();
    let message = bytes.and_then(|bytes| api::BudgetKey::decode(&*bytes).ok());
    match message.and_then(|message| read_key(message).ok()) {
        None => Err(parse::invalid(
            "page_token",
            "it is not the `next_page_token` of a response",
        )),
        key => Ok(key),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_token_holds_a_key_and_anything_else_is_refused() {
        let key = BudgetKey {
            connection: "api".parse().unwrap(),
            subject: BudgetSubject::Agent("spiffe://example.org/a".parse().unwrap()),
            unit: BudgetUnit::Tokens,
            period: BudgetPeriod::Day,
        };
        assert_eq!(read_page_token(&page_token(&key)).unwrap(), Some(key));
        for bad in ["x", "ff", "0a0161"] {
            assert!(read_page_token(bad).is_err(), "{bad}");
        }
    }
}
