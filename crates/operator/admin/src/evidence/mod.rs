//! Compares grants with the call log, for `review --propose` and `diff`.

mod call;
mod proposal;
mod replay;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashSet};

use chancery_client::{Client, reasons, v1};
use chancery_connection::digest;

pub use self::{
    call::RecordedCall,
    proposal::{ProposedGrants, propose},
    replay::{Enforcer, Verdict, covers, is_active},
};
use crate::{Failure, time::Moment};

/// One search ends after this many pages of up to 2,000 records.
const MAX_PAGES: usize = 250;
/// Beyond this many records in all, a search reads only its first page.
const MAX_RECORDS: usize = 500_000;

/// Accepted calls from the call log.
#[derive(Default)]
pub struct Evidence {
    /// Each distinct call, and how often it was made.
    pub calls: BTreeMap<RecordedCall, u64>,
    /// Why calls may be missing.
    pub warnings: BTreeSet<String>,
    /// The audience and action of each call that is not known to have failed.
    succeeded: BTreeSet<(String, String)>,
    oldest_ms: Option<u64>,
    /// Searches can overlap.
    seen: HashSet<String>,
}

impl Evidence {
    /// Adds the accepted calls that match `query`.
    pub async fn read(
        &mut self,
        client: &Client,
        query: v1::ListCallsRequest,
    ) -> Result<(), Failure> {
        self.read_matching(client, query, v1::CallFilter::default())
            .await
    }

    /// Adds the accepted calls that match both `query` and `filter`.
    pub async fn read_matching(
        &mut self,
        client: &Client,
        mut query: v1::ListCallsRequest,
        filter: v1::CallFilter,
    ) -> Result<(), Failure> {
        query.outcomes = vec![v1::CallOutcome::Accepted.into()];
        (query.since_ms, query.page_size) = (query.since_ms.max(1), 2_000);
        for _ in 0..MAX_PAGES {
            let page = digest::search(client, query.clone(), filter.clone()).await?;
            self.warnings.extend(page.gaps.iter().map(|it| {
                format!(
                    "the call log has a gap ({}), so calls may be missing",
                    it.cause
                )
            }));
            self.warnings.extend(
                page.unanswered_nodes
                    .iter()
                    .map(|it| format!("node {it} did not answer, so calls may be missing")),
            );
            for record in page.records {
                if let (Some(token), Some(calls)) = (record.token, record.calls)
                    && self.seen.insert(record.id)
                {
                    self.oldest_ms = Some(self.oldest_ms.unwrap_or(u64::MAX).min(calls.time_ms));
                    let has_failed = record.details.as_ref().is_some_and(|it| {
                        it.status >= 400 || it.error == reasons::UPSTREAM_REPORTED_ERROR
                    });
                    for call in RecordedCall::of(token, &calls, record.details).split() {
                        if !has_failed {
                            self.succeeded
                                .insert((call.audience.clone(), call.action.clone()));
                        }
                        *self.calls.entry(call).or_default() += u64::from(calls.count);
                    }
                }
            }
            if page.next_page_token.is_empty() {
                return Ok(());
            }
            if self.seen.len() >= MAX_RECORDS {
                break;
            }
            query.page_token = page.next_page_token;
        }
        self.warnings
            .insert("the period has too many calls, so only the newest were read".to_owned());
        Ok(())
    }

    /// Whether the API answered every such call with an error.
    pub fn always_failed(&self, call: &RecordedCall) -> bool {
        !self
            .succeeded
            .contains(&(call.audience.clone(), call.action.clone()))
    }

    /// How many calls were read, and how far back they go. Nodes may keep less than was asked for.
    pub fn extent(&self) -> String {
        match (
            self.calls.values().sum::<u64>(),
            self.oldest_ms.map(Moment::format),
        ) {
            (_, None) => "no recorded calls".to_owned(),
            (1, Some(at)) => format!("1 recorded call at {at}"),
            (count, Some(at)) => format!("{count} recorded calls since {at}"),
        }
    }
}
