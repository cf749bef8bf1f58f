//! Reconstructs the mint rate from before the console started. Once a minute, each node that has
//! minted tokens records the length of its issuance log in the audit log.

use std::collections::BTreeMap;

use chancery_client::v1;

use crate::{cluster::Cluster, problem::Problem, pulse::Sample, text::now};

/// How far back the rate is reconstructed, in seconds.
pub(crate) const REACH_S: u64 = 3_600;
/// How often a minting node records its issuance log's length in the audit log, in seconds.
const INTERVAL_S: u64 = 60;
/// The time between samples, in seconds.
const STEP_S: usize = 5;
const MAX_PAGES: usize = 5;

/// The length of a node's issuance log at a time in seconds since the Unix epoch.
#[derive(Clone, Copy)]
struct Length {
    node: u64,
    at: u64,
    records: u64,
}

/// Reconstructs the last hour's mint rate samples from the audit log, oldest first.
pub(crate) async fn scan(cluster: Cluster) -> Result<Vec<Sample>, Problem> {
    let now = now();
    let mut request = v1::ListHistoryRequest {
        command: "NOTE_RECORDS".to_owned(),
        page_size: 500,
        ..v1::ListHistoryRequest::default()
    };
    let mut lengths: Vec<Length> = Vec::new();
    for _ in 0..MAX_PAGES {
        let page = cluster.history(request.clone()).await?;
        let done = page.entries.into_iter().filter(|entry| entry.done);
        lengths.extend(done.filter_map(|entry| {
            let head = entry.records_head?;
            Some(Length {
                node: head.node,
                at: entry.log_time_ms / 1_000,
                records: head.records,
            })
        }));
        request.page_token = page.next_page_token;
        let has_hour = lengths
            .last()
            .is_some_and(|length| length.at + REACH_S < now);
        if has_hour || request.page_token.is_empty() {
            break;
        }
    }
    lengths.reverse();
    Ok(samples(&lengths, request.page_token.is_empty(), now))
}

/// Computes mint rate samples from issuance log lengths, which must be oldest first. If `is_all`,
/// each log was empty before its first length.
fn samples(lengths: &[Length], is_all: bool, now: u64) -> Vec<Sample> {
    let Some(first) = lengths.first() else {
        return Vec::new();
    };
    let mut latest = BTreeMap::new();
    let mut rates = Vec::new();
    for length in lengths {
        let previous = latest.insert(length.node, *length);
        let Some(before) = previous
            .map(|length| length.records)
            .or(is_all.then_some(0))
        else {
            continue;
        };
        // A node without an entry for a minute minted nothing in that minute.
        let from = length.at.saturating_sub(INTERVAL_S);
        let from = from.max(previous.map_or(0, |length| length.at));
        let from = from.min(length.at.saturating_sub(1));
        let minted = length.records.saturating_sub(before);
        rates.push((
            from..length.at,
            minted as f64 / (length.at - from).max(1) as f64,
        ));
    }
    let begin = first.at.saturating_sub(if is_all { INTERVAL_S } else { 0 });
    // A node has not recorded its last minute yet.
    let recorded = latest.values().map(|length| length.at).min().unwrap_or(0);
    let end = recorded.max(now.saturating_sub(INTERVAL_S));
    let sample = |at| {
        let current = rates.iter().filter(|(period, _)| period.contains(&at));
        Sample {
            at,
            minted: current.fold(0.0, |sum, (_, rate)| sum + rate),
            refused: None,
        }
    };
    let times = begin.max(now.saturating_sub(REACH_S))..end;
    times.step_by(STEP_S).map(sample).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_the_growth_of_all_logs_in_the_minute_before_each_entry() {
        let lengths = [(1, 100, 600), (2, 130, 60), (1, 400, 720)];
        let lengths = lengths.map(|(node, at, records)| Length { node, at, records });
        let rates = |is_all| {
            let samples = samples(&lengths, is_all, 500);
            [50, 80, 200, 350, 450].map(|at| {
                let sample = samples.iter().find(|sample| sample.at == at);
                sample.map(|sample| sample.minted)
            })
        };
        let all = [Some(10.0), Some(11.0), Some(0.0), Some(2.0), None];
        assert_eq!(rates(true), all);
        assert_eq!(rates(false), [None, None, Some(0.0), Some(2.0), None]);
    }
}
