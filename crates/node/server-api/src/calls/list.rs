//! `ListCalls`: searches every member's call log, and merges the results.

use std::time::Duration;

use chancery_calls::Query;
use chancery_machine::SystemClock;
use chancery_server_listener::caller::{Caller, QuotaKey};
use chancery_server_replica::parse;
use chancery_wire::{peer, v1};
use futures::future::join_all;
use prost::Message as _;
use tonic::Status;
use tracing::warn;

use super::{Calls, peers::Member};

/// The timeout for one member's search of its call log.
pub(super) const FIND_TIMEOUT: Duration = Duration::from_secs(3);

/// The caller gets the other members' calls even if one member hangs.
pub(super) fn member_timeout(caller: &Caller) -> Duration {
    let left = caller.answer_by.since(SystemClock::boot());
    FIND_TIMEOUT.min(left.unwrap_or_default() * 3 / 4)
}

impl Calls {
    pub(super) async fn list(
        &self,
        caller: &Caller,
        request: v1::ListCallsRequest,
        filter: v1::CallFilter,
    ) -> Result<v1::SearchCallsResponse, Status> {
        let now_ms = SystemClock::wall_ms();
        let query =
            Query::new(request, now_ms).map_err(|error| parse::invalid(error.field, error))?;
        if filter.resources.len() > 16 {
            return Err(parse::invalid("filter.resources", "the maximum is 16"));
        }
        let query = query.with_filter(filter);
        // A node that is cut off sends the caller to one that reaches a majority.
        self.replica.read(|| ())?;
        let timeout = member_timeout(caller);
        let mut finding = Vec::new();
        for member in self.peers.members() {
            finding.push(self.page_of(member, &query, timeout));
        }
        let pages = join_all(finding).await;
        let _permit = self.scheduler.take(QuotaKey::of(&caller.identity)).await;
        let mut page = chancery_calls::merge(&query, pages);
        page.records.retain(|record| query.matches(record));
        page.now_ms = now_ms;
        Ok(page)
    }

    async fn page_of(
        &self,
        member: Member,
        query: &Query,
        timeout: Duration,
    ) -> v1::SearchCallsResponse {
        let page = if member.number == self.replica.consensus.node() {
            let found = tokio::time::timeout(timeout, self.local.find(query.clone())).await;
            let found = found.unwrap_or_else(|late| Err(late.into()));
            (found.inspect_err(|error| warn!(%error, "cannot search the call log"))).ok()
        } else {
            let request = peer::FindCallsRequest {
                from: 0,
                request: query.request().encode_to_vec().into(),
                filter: query.filter().encode_to_vec().into(),
            };
            let found = self.peers.ask(member.number, request, timeout).await;
            found.and_then(|found| v1::SearchCallsResponse::decode(found.response).ok())
        };
        page.unwrap_or_else(|| v1::SearchCallsResponse {
            unanswered_nodes: vec![member.name],
            ..v1::SearchCallsResponse::default()
        })
    }
}
