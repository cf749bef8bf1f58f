//! `chancery calls --follow` below cluster version 16: polls for the calls that nodes have received
//! since the last poll.

use std::{
    collections::{BTreeSet, HashMap},
    time::Duration,
};

use chancery_admin::{Failure, Kind};
use chancery_client::{Client, api};

use super::{listing::Listing, notes::Notes, read};
use crate::output::Output;

pub const POLL_EVERY: Duration = Duration::from_secs(1);
/// Polls overlap by this much, to cover clock skew between nodes and batches that are being written.
pub const OVERLAP_MS: u64 = 5_000;
/// How long a printed record is remembered, so that a retried batch is not printed again.
const REMEMBER_MS: u64 = 120_000;
/// The most records that one poll prints.
const POLL_LIMIT: usize = 100_000;

pub async fn run(
    client: &Client,
    mut request: api::ListCallsRequest,
    filter: &api::CallFilter,
    listing: &Listing,
    output: Output,
) -> Result<(), Failure> {
    if request.since_ms == 0 {
        let notes = read(client, request.clone(), filter, 1, |_| Ok(())).await?;
        request.received_since_ms = notes.began_ms.unwrap_or(0).saturating_sub(OVERLAP_MS);
    }
    let (mut printed, mut is_down) = (Printed::default(), false);
    loop {
        let mut records = Vec::new();
        let reading = read(client, request.clone(), filter, POLL_LIMIT, |it| {
            records.push(it);
            Ok(())
        });
        match reading.await {
            Ok(mut notes) => {
                let now_ms = notes.began_ms.unwrap_or(0);
                printed.keep_new(&mut records, &mut notes, now_ms);
                for record in records.into_iter().rev() {
                    listing.event(record)?;
                }
                if std::mem::take(&mut notes.truncated) {
                    output.note_always(
                        "some calls were skipped, because too many match: add a filter",
                    );
                }
                for note in notes.sentences() {
                    output.note_always(&note);
                }
                request.received_since_ms = now_ms.saturating_sub(OVERLAP_MS);
                is_down = false;
            }
            Err(failure) if failure.kind == Kind::Outage && request.received_since_ms != 0 => {
                if !std::mem::replace(&mut is_down, true) {
                    output.note_always("no node answers; trying again");
                }
            }
            Err(failure) => return Err(failure),
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

#[derive(Default)]
struct Printed {
    /// For each record or gap ID: when a poll last returned it and, for a gap, its number of lost
    /// calls.
    ids: HashMap<String, (u64, u64)>,
    unanswered_nodes: BTreeSet<String>,
}

impl Printed {
    /// Removes the records, gaps and unanswered nodes that an earlier poll has reported.
    fn keep_new(&mut self, records: &mut Vec<api::DetailedRecord>, notes: &mut Notes, now_ms: u64) {
        records.retain(|record| self.ids.insert(record.id.clone(), (now_ms, 0)).is_none());
        notes.gaps.retain_mut(|gap| {
            let Some((_, before)) = self.ids.insert(gap.id.clone(), (now_ms, gap.count)) else {
                return true;
            };
            gap.count = gap.count.saturating_sub(before);
            gap.count > 0
        });
        let forget_ms = now_ms.saturating_sub(REMEMBER_MS);
        self.ids.retain(|_, (seen_ms, _)| *seen_ms >= forget_ms);
        let before = std::mem::replace(&mut self.unanswered_nodes, notes.unanswered_nodes.clone());
        notes.unanswered_nodes.retain(|node| !before.contains(node));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_polls_print_each_record_and_each_lost_call_once() {
        let mut printed = Printed::default();
        let mut poll = |ids: &[&str], lost, now_ms| {
            let record = |id: &&str| api::DetailedRecord {
                id: (*id).to_owned(),
                ..api::DetailedRecord::default()
            };
            let mut page = api::SearchCallsResponse {
                records: ids.iter().map(record).collect(),
                gaps: vec![api::CallGap {
                    count: lost,
                    ..api::CallGap::default()
                }],
                unanswered_nodes: vec!["n2".to_owned()],
                ..api::SearchCallsResponse::default()
            };
            let mut notes = Notes::default();
            notes.add(&page);
            printed.keep_new(&mut page.records, &mut notes, now_ms);
            let lost: u64 = notes.gaps.iter().map(|gap| gap.count).sum();
            (page.records.len(), lost, notes.unanswered_nodes.len())
        };
        assert_eq!(poll(&["a"], 3, 0), (1, 3, 1));
        assert_eq!(poll(&["b", "a"], 5, 1_000), (1, 2, 0));
        assert_eq!(poll(&["b"], 5, 10 * REMEMBER_MS), (0, 0, 0));
    }
}
