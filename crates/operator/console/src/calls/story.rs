//! Reads the last week of one agent, or of all, from the call log, by run.

use std::collections::{BTreeMap, HashSet};

use chancery_client::v1::{self, CallOutcome};
use chancery_connection::digest::{Digest, action};

use super::{Calls, MAX_ENTRIES, MAX_PAGES, PAGE_SIZE};
use crate::{cluster::Cluster, problem::Problem, scan::Partial, text::now};

const PERIOD_S: u64 = 7 * 86_400;

/// What an agent did, and what others did on its behalf.
#[derive(Debug, Clone, Default)]
pub(crate) struct Story {
    pub(crate) all: Digest,
    /// The calls of each run, by its instance's number and its agent.
    pub(crate) runs: BTreeMap<(u64, String), Digest>,
    /// The newest record of each change and refusal, by its audience, action and reason.
    pub(crate) samples: BTreeMap<[String; 3], v1::DetailedRecord>,
    /// The kinds of call of which older ones were not read.
    cut: Vec<&'static str>,
    /// Holds only the gaps, and the nodes that did not answer.
    losses: Calls,
}

pub(crate) async fn scan(
    cluster: Cluster,
    agent: String,
    partial: Partial<Story>,
) -> Result<Story, Problem> {
    let (mut story, mut seen) = (Story::default(), HashSet::new());
    let since_ms = now().saturating_sub(PERIOD_S) * 1_000;
    let refused = vec![CallOutcome::Refused as i32, CallOutcome::Throttled as i32];
    // The further searches keep a flood of reads from hiding a change or a refusal.
    for (kind, only_changes, outcomes) in [
        ("reads and model calls", false, Vec::new()),
        ("changes", true, vec![CallOutcome::Accepted as i32]),
        ("refusals", false, refused),
    ] {
        let filter = v1::CallFilter {
            only_changes,
            ..Default::default()
        };
        let mut query = v1::ListCallsRequest {
            principal: agent.clone(),
            since_ms,
            outcomes,
            page_size: PAGE_SIZE,
            ..v1::ListCallsRequest::default()
        };
        let limit = seen.len() + MAX_ENTRIES;
        for _ in 0..MAX_PAGES {
            let mut page = cluster.calls(query.clone(), filter.clone()).await?;
            query.page_token = std::mem::take(&mut page.next_page_token);
            for record in std::mem::take(&mut page.records) {
                if seen.insert(record.id.clone()) {
                    story.add(&record);
                }
            }
            if story.cut.is_empty() {
                story.losses.add(page);
            }
            if query.page_token.is_empty() || seen.len() >= limit {
                break;
            }
            partial.publish(|| story.clone())?;
        }
        story
            .cut
            .extend((!query.page_token.is_empty()).then_some(kind));
        if story.cut.is_empty() {
            break;
        }
    }
    Ok(story)
}

impl Story {
    fn add(&mut self, record: &v1::DetailedRecord) {
        self.all.add(record);
        if let (Some(token), Some(calls), Some(details)) =
            (&record.token, &record.calls, &record.details)
            && (details.is_change || !calls.reason.is_empty())
        {
            let action = action(calls, Some(details));
            let key = [token.audience.clone(), action, calls.reason.clone()];
            self.samples.entry(key).or_insert_with(|| record.clone());
        }
        if let Some(token) = record.token.as_ref().filter(|it| it.instance != 0) {
            let caller = token.actors.first().unwrap_or(&token.subject);
            self.runs
                .entry((token.instance, caller.clone()))
                .or_default()
                .add(record);
        }
    }

    /// A sentence for each reason why calls may be missing.
    pub(crate) fn warnings(&self, now: u64) -> Vec<String> {
        let cut = self.cut.iter().map(|kind| {
            format!("Only the newest {kind} are counted here. “chancery calls” lists all.")
        });
        cut.chain(self.losses.warnings(now)).collect()
    }
}
