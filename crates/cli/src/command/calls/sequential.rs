//! `--follow` and `--archive`: read call logs in the order in which they were written.

use std::{io, path::PathBuf, time::Duration};

use chancery_admin::{Failure, Kind};
use chancery_calls::{Query, Tail, has_segments, merge_reads, read_log};
use chancery_client::{Client, v1};
use chancery_records::{inherited_directory, inherited_nodes};

use super::{listing::Listing, notes::Notes, read};
use crate::output::Output;

const POLL_EVERY: Duration = Duration::from_secs(1);
/// How far back `--follow` starts, to cover clock skew between nodes and batches that are being written.
const OVERLAP_MS: u64 = 5_000;
/// How long `--follow` waits for a change's result before it prints the pending record.
const RESULT_TIMEOUT: Duration = Duration::from_secs(30);
/// How far a reporter's clock can be ahead of a node's.
const LEEWAY_MS: u64 = 300_000;

pub async fn follow(
    client: &Client,
    request: v1::ListCallsRequest,
    filter: &v1::CallFilter,
    listing: &Listing,
    output: Output,
) -> Result<(), Failure> {
    let now_ms = read(
        client,
        v1::ListCallsRequest::default(),
        &v1::CallFilter::default(),
        1,
        |_| Ok(()),
    )
    .await?
    .began_ms
    .unwrap_or(0);
    let mut tail = Tail::new(match request.since_ms {
        0 => now_ms.saturating_sub(OVERLAP_MS),
        since_ms => since_ms.saturating_sub(LEEWAY_MS),
    });
    let query = query_of(&request, filter)?;
    let (mut unanswered, mut is_down) = (Vec::new(), false);
    loop {
        let response = match client.send(next(&tail, &query)).await {
            Ok(response) => response,
            Err(error) => {
                let failure = Failure::from(error);
                if failure.kind != Kind::Outage {
                    return Err(failure);
                }
                if !std::mem::replace(&mut is_down, true) {
                    output.note_always("no node answers; trying again");
                }
                tokio::time::sleep(POLL_EVERY).await;
                continue;
            }
        };
        is_down = false;
        let (has_more, mut notes) = (response.has_more, Notes::default());
        if unanswered != response.unanswered_nodes {
            unanswered.clone_from(&response.unanswered_nodes);
            notes.unanswered_nodes.extend(unanswered.iter().cloned());
        }
        let mut page = tail.advance(response, RESULT_TIMEOUT);
        page.records.retain(|it| query.matches(it));
        page.records
            .sort_by_key(|it| it.calls.as_ref().map(|it| it.time_ms));
        for record in page.records {
            listing.event(record)?;
        }
        notes.add_gaps(&page.gaps);
        for note in notes.sentences() {
            output.note_always(&note);
        }
        if !has_more {
            tokio::time::sleep(POLL_EVERY).await;
        }
    }
}

/// Passes the matching records of some archives to `visit`, oldest first. `agent` is a name in any
/// trust domain.
pub fn archives(
    directories: &[PathBuf],
    query: &Query,
    agent: Option<&str>,
    mut visit: impl FnMut(v1::DetailedRecord) -> Result<(), Failure>,
) -> Result<Notes, Failure> {
    let unreadable = |directory: &PathBuf, error: io::Error| {
        Failure::local(format_args!(
            "`{}` cannot be read: {error}",
            directory.display()
        ))
        .next("give a directory that `chancery records archive --calls` wrote")
    };
    let mut logs = Vec::new();
    for directory in directories {
        let nodes = inherited_nodes(directory).map_err(|it| unreadable(directory, it))?;
        if !has_segments(directory).map_err(|it| unreadable(directory, it))? && nodes.is_empty() {
            return Err(unreadable(
                directory,
                io::Error::other("it has no call log"),
            ));
        }
        logs.extend(
            nodes
                .into_iter()
                .map(|node| inherited_directory(directory, node)),
        );
        logs.push(directory.clone());
    }
    let is_wanted = |record: &v1::DetailedRecord| {
        let mut chain = record
            .token
            .iter()
            .flat_map(|it| it.actors.iter().chain([&it.subject]));
        query.matches(record)
            && (agent.is_none() || chain.any(|id| id.splitn(4, '/').nth(3) == agent))
    };
    let (mut tail, mut notes) = (
        Tail::new(query.request().since_ms.saturating_sub(LEEWAY_MS)),
        Notes::default(),
    );
    loop {
        let request = next(&tail, query);
        let reads = logs
            .iter()
            .map(|log| read_log(log, &request, false).map_err(|it| unreadable(log, it)));
        let reads = reads.collect::<Result<Vec<_>, _>>()?;
        let end_ms = reads.iter().map(|it| it.read_until_ms).max().unwrap_or(0);
        let response = merge_reads(reads, end_ms);
        let has_more = response.has_more;
        let mut page = tail.advance(response, Duration::MAX);
        if !has_more {
            page.records.extend(tail.take_pending(u64::MAX));
            page.gaps.extend(tail.take_gaps());
        }
        page.records.retain(is_wanted);
        page.gaps
            .retain(|it| it.count == 0 || query.lists_gap_at(it.time_ms));
        notes.records += page.records.len();
        notes.add_gaps(&page.gaps);
        page.records.into_iter().try_for_each(&mut visit)?;
        if !has_more {
            notes.gaps.reverse();
            return Ok(notes);
        }
    }
}

/// The filters, without the default period of an hour.
pub fn query_of(request: &v1::ListCallsRequest, filter: &v1::CallFilter) -> Result<Query, Failure> {
    let query = Query::new(request.clone(), 0).map_err(Failure::usage)?;
    Ok(query.with_filter(filter.clone()))
}

fn next(tail: &Tail, query: &Query) -> v1::ReadCallLogsRequest {
    let mut request = tail.request();
    query.required_text().clone_into(&mut request.containing);
    request
}
