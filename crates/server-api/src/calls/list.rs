//! `ListCalls`: searches every member's call log, and merges the results.

use std::time::Duration;

use chancery_calls::Query;
use chancery_machine::SystemClock;
use chancery_server_listener::caller::{Caller, QuotaKey};
use chancery_server_replica::parse;
use chancery_wire::v1;
use futures::future::join_all;
use prost::Message as _;
use tonic::Status;
use tracing::warn;

use super::{Calls, peers::Member};

/// The timeout for one member's search of its call log.
const FIND_TIMEOUT: Duration = Duration::from_secs(3);

impl Calls {
    pub(super) async fn list(
        &self,
        caller: &Caller,
        request: v1::ListCallsRequest,
    ) -> Result<v1::ListCallsResponse, Status> {
        let now_ms = SystemClock::wall_ms();
        let query =
            Query::new(request, now_ms).map_err(|error| parse::invalid(error.field, error))?;
        // A node that is cut off sends the caller to one that reaches a majority.
        self.replica.read(|| ())?;
        // The caller gets the other members' calls even if one member hangs.
        let left = caller.answer_by.since(SystemClock::boot());
        let timeout = FIND_TIMEOUT.min(left.unwrap_or_default() * 3 / 4);
        let mut finding = Vec::new();
        for member in self.peers.members() {
            finding.push(self.page_of(member, &query, timeout));
        }
        let pages = join_all(finding).await;
        let _permit = self.scheduler.take(QuotaKey::of(&caller.identity)).await;
        Ok(v1::ListCallsResponse {
            now_ms,
            ..chancery_calls::merge(&query, pages)
        })
    }

    async fn page_of(
        &self,
        member: Member,
        query: &Query,
        timeout: Duration,
    ) -> v1::ListCallsResponse {
        let page = if member.number == self.replica.consensus.node() {
            let found = tokio::time::timeout(timeout, self.local.find(query.clone())).await;
            let found = found.unwrap_or_else(|late| Err(late.into()));
            (found.inspect_err(|error| warn!(%error, "cannot search the call log"))).ok()
        } else {
            let request = query.request().encode_to_vec().into();
            let found = self.peers.find(member.number, request, timeout).await;
            found.and_then(|found| v1::ListCallsResponse::decode(found).ok())
        };
        page.unwrap_or_else(|| v1::ListCallsResponse {
            unanswered_nodes: vec![member.name],
            ..v1::ListCallsResponse::default()
        })
    }
}
