//! Lets an instance search its own calls to connections, for the summary of a run, and a person those
//! that were made for them.

use chancery_credential::SpiffeId;
use chancery_server_listener::caller::{Caller, refuse};
use chancery_wire::{reasons::ReasonCode, v1};
use tonic::{Code, Status};

use super::Calls;

impl Calls {
    pub(super) async fn list_for(
        &self,
        caller: &Caller,
        person: &SpiffeId,
        query: v1::ListCallsRequest,
        filter: v1::CallFilter,
    ) -> Result<v1::SearchCallsResponse, Status> {
        // The search is always for the person, so that no page token reveals what others did.
        let party = query.principal.clone();
        let query = v1::ListCallsRequest {
            principal: person.to_string(),
            ..query
        };
        let _turn = self.agents_search.lock().await;
        let mut page = self.list(caller, query, filter).await?;
        let is_own = |it: &v1::CallToken| {
            it.subject == person.as_str()
                && (party.is_empty() || party == it.subject || it.actors.contains(&party))
        };
        page.records
            .retain(|it| it.token.as_ref().is_some_and(is_own));
        // Gaps name other reporters.
        page.gaps.iter_mut().for_each(|gap| gap.reporter.clear());
        Ok(page)
    }

    pub(super) async fn list_own(
        &self,
        caller: &Caller,
        agent: &SpiffeId,
        query: v1::ListCallsRequest,
    ) -> Result<v1::SearchCallsResponse, Status> {
        let instance = caller
            .identity
            .instance()
            .filter(|_| query.principal == agent.as_str());
        let Some(instance) = instance else {
            return Err(refuse(
                Code::PermissionDenied,
                ReasonCode::OTHER_AGENT,
                "an agent can search only the calls of its calling instance",
                "call as an instance and name its agent as the principal, or use an operator's profile",
            ));
        };
        // With further filters, page tokens would reveal what other instances did.
        let query = v1::ListCallsRequest {
            principal: query.principal,
            since_ms: query.since_ms,
            page_token: query.page_token,
            page_size: 2_000,
            ..v1::ListCallsRequest::default()
        };
        let _turn = self.agents_search.lock().await;
        let mut page = self.list(caller, query, v1::CallFilter::default()).await?;
        let is_own = |it: &v1::CallToken| {
            it.instance == instance.0
                && it.actors.first().unwrap_or(&it.subject) == agent.as_str()
                && it.audience.starts_with("connection:")
        };
        page.records
            .retain(|it| it.token.as_ref().is_some_and(is_own));
        // Gaps name other reporters.
        page.gaps.clear();
        Ok(page)
    }
}
