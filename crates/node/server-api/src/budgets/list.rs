//! `ListBudgets`: all budgets for an operator, and for an agent or a person those that limit them.

use std::sync::Arc;

use chancery_authority::{
    BudgetKey, BudgetPeriod, BudgetRecord, BudgetScope, BudgetSubject, BudgetUnit,
    ConnectionRecord, State,
};
use chancery_credential::SpiffeId;
use chancery_server_listener::caller::{Caller, QuotaKey};
use chancery_server_replica::parse;
use chancery_wire::v1;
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
        request: &v1::ListBudgetsRequest,
        has_unit: fn(BudgetUnit) -> bool,
    ) -> Result<v1::ListBudgetStatusesResponse, Status> {
        let size = parse::page_size(request.page_size)?;
        let (after, filter) = (read_page_token(&request.page_token)?, Filter::of(request)?);
        let replica = &self.replica;
        replica.wait_for_min_revision(&request.min_revision).await?;
        let name = |record: &Arc<BudgetRecord>| page_token(&record.key);
        let agent = replica.agent_of(caller);
        let own = caller
            .identity
            .person()
            .or(agent.as_ref().and_then(|it| Some(&it.person()?.id)));
        let find = |state: &State| {
            let is_matching = |it: &Arc<BudgetRecord>| {
                has_unit(it.key.unit)
                    && filter.matches(&it.key, state)
                    && (request.with_defaults() || it.key.subject != BudgetSubject::EachPerson)
            };
            let named = match &filter.subject {
                Some(BudgetSubject::Agent(id))
                    if request.with_defaults() && state.is_person(id) =>
                {
                    Some(id)
                }
                _ => None,
            };
            let only = match (caller.identity.agent(), own.or(named)) {
                (Some(agent), _) => Some(limiting(state, agent, own)),
                (None, Some(person)) => Some(of_person(state, person, state.connections())),
                (None, None) => None,
            };
            let found = match only {
                // Examine only the caller's own budgets, because the page token reveals the last
                // budget examined.
                Some(mut own) => {
                    own.sort_by(|one, other| one.key.cmp(&other.key));
                    let own = own
                        .into_iter()
                        .filter(|budget| Some(&budget.key) > after.as_ref());
                    page::find(own, size, is_matching, name)
                }
                None => {
                    let all = state.budgets_after(after.as_ref()).cloned();
                    page::find(all, size, is_matching, name)
                }
            };
            let is_default = |it: &BudgetRecord| state.budget(&it.key).is_none();
            (found.map(|it| (is_default(&it), it)), state.wall_clock_ms())
        };
        let ((found, now_ms), revision) = replica.read_state(find).await?;
        let _permit = self.scheduler.take(QuotaKey::of(&caller.identity)).await;
        let name = |(_, record): &(bool, Arc<BudgetRecord>)| name(record);
        let entry = |(is_default, record): &(bool, Arc<BudgetRecord>)| v1::BudgetStatus {
            budget: Some(v1::Budget {
                is_default: is_default.then_some(true),
                ..budget_message(record, Some(record.ledger.usage(now_ms)))
            }),
            refused: record.blocked_amount(now_ms).unwrap_or(0),
            ..Default::default()
        };
        let mut response = v1::ListBudgetStatusesResponse::default();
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
    fn of(request: &v1::ListBudgetsRequest) -> Result<Self, Status> {
        let connection = parse::optional("connection", &request.connection)?;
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

/// The budgets of an agent, its templates, its owners and its person at the connections that its grants
/// name.
fn limiting(state: &State, id: &SpiffeId, person: Option<&SpiffeId>) -> Vec<Arc<BudgetRecord>> {
    let Some(agent) = state.agent(id) else {
        return Vec::new();
    };
    let agents = std::iter::once(id).chain(&agent.templates).cloned();
    let owners = agent.terms.owners.iter().cloned().map(BudgetSubject::Owner);
    let named = named_by_grants(state, id);
    let subjects = agents.map(BudgetSubject::Agent).chain(owners);
    let mut found: Vec<_> = subjects
        .flat_map(|it| of_subject(state, &it, named.iter()))
        .collect();
    found.extend(
        person
            .into_iter()
            .flat_map(|it| of_person(state, it, named.iter())),
    );
    found
}

/// A person's own budgets, and their usage of the budgets for each person that those do not replace.
fn of_person<'a>(
    state: &State,
    id: &SpiffeId,
    connections: impl Iterator<Item = &'a Arc<ConnectionRecord>>,
) -> Vec<Arc<BudgetRecord>> {
    let connections: Vec<_> = connections.collect();
    let of = |subject| of_subject(state, &subject, connections.iter().copied());
    let defaults = of(BudgetSubject::EachPerson).into_iter();
    let defaults = defaults.map(|it| Arc::new(state.person_budget(&it, id)));
    let defaults = defaults.filter(|it| state.budget(&it.key).is_none());
    defaults
        .chain(of(BudgetSubject::Agent(id.clone())))
        .collect()
}

/// A subject's budgets at these connections, and across all.
fn of_subject<'a>(
    state: &State,
    subject: &BudgetSubject,
    connections: impl Iterator<Item = &'a Arc<ConnectionRecord>>,
) -> Vec<Arc<BudgetRecord>> {
    let mut found = Vec::new();
    let scopes = connections.map(|it| BudgetScope::Connection(it.name.clone()));
    for connection in scopes.chain([BudgetScope::All]) {
        // The lowest key that the subject can have at the connection.
        let first = BudgetKey {
            connection,
            subject: subject.clone(),
            unit: BudgetUnit::Calls,
            period: BudgetPeriod::Hour,
        };
        let from_first =
            (state.budget(&first).into_iter()).chain(state.budgets_after(Some(&first)));
        let own = from_first
            .take_while(|it| it.key.connection == first.connection && it.key.subject == *subject);
        found.extend(own.cloned());
    }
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
    let message = bytes.and_then(|bytes| v1::BudgetKey::decode(&*bytes).ok());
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
