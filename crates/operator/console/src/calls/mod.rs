//! Reads the last hour of the call log, for charts and tables.

mod chart;
pub(crate) mod story;

use std::collections::BTreeMap;

use chancery_client::v1;
use chancery_connection::digest::Digest;

pub(crate) use self::chart::CallChart;
use crate::{
    cluster::Cluster,
    problem::Problem,
    scan::Partial,
    text::{counted, grouped, now, span},
};

/// A scan ends after this many entries, or this many pages, which may be short.
const MAX_ENTRIES: usize = 10_000;
const MAX_PAGES: usize = 50;
const PAGE_SIZE: u32 = 2_000;
/// How many of the newest call records are kept for tables. Older ones are only counted.
pub(crate) const NEWEST: usize = 200;
/// The most distinct causes that the warning about call log gaps lists.
const CAUSES: usize = 3;

/// The calls of the last hour that match a filter.
#[derive(Debug, Clone, Default)]
pub(crate) struct Calls {
    /// The period that was requested, in seconds since the Unix epoch.
    since: u64,
    until: u64,
    /// The time in seconds, outcome and number of calls of each entry, newest first.
    counts: Vec<(u64, v1::CallOutcome, u64)>,
    /// Whether the period has older entries that were not read.
    is_cut: bool,
    gaps: Vec<v1::CallGap>,
    unanswered: Vec<String>,
    pub(crate) newest: Vec<v1::DetailedRecord>,
    /// The calls of each agent.
    pub(crate) callers: BTreeMap<String, Digest>,
    /// Call totals for delegated tokens, by the subject on whose behalf the calls were made.
    pub(crate) delegators: BTreeMap<String, Total>,
    pub(crate) reporters: BTreeMap<String, Total>,
    pub(crate) audiences: BTreeMap<String, Total>,
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Total {
    pub(crate) calls: u64,
    /// The calls that were refused or throttled.
    pub(crate) refused: u64,
    /// The time of the last call, in seconds since the Unix epoch.
    pub(crate) last: u64,
}

pub(crate) async fn scan(
    cluster: Cluster,
    mut filter: v1::ListCallsRequest,
    partial: Partial<Calls>,
) -> Result<Calls, Problem> {
    let mut calls = Calls::ending(now());
    filter.since_ms = calls.since * 1_000;
    filter.page_size = PAGE_SIZE;
    for _ in 0..MAX_PAGES {
        let page = cluster
            .calls(filter.clone(), v1::CallFilter::default())
            .await?;
        filter.page_token.clone_from(&page.next_page_token);
        calls.add(page);
        if !calls.is_cut || calls.counts.len() >= MAX_ENTRIES {
            break;
        }
        partial.publish(|| calls.clone())?;
    }
    Ok(calls)
}

impl Calls {
    /// An empty result for the hour that ends with the current minute.
    fn ending(now: u64) -> Self {
        let until = now / 60 * 60 + 60;
        Self {
            since: until.saturating_sub(3_600),
            until,
            ..Self::default()
        }
    }

    fn add(&mut self, page: v1::SearchCallsResponse) {
        self.is_cut = !page.next_page_token.is_empty();
        self.gaps.extend(page.gaps);
        self.unanswered.extend(page.unanswered_nodes);
        self.unanswered.sort();
        self.unanswered.dedup();
        for record in page.records {
            let (Some(token), Some(calls)) = (&record.token, &record.calls) else {
                continue;
            };
            let (at, count) = (calls.time_ms / 1_000, u64::from(calls.count));
            self.counts.push((at, calls.outcome(), count));
            let add = |totals: &mut BTreeMap<String, Total>, name: &str| {
                let total = totals.entry(name.to_owned()).or_default();
                total.calls += count;
                if calls.outcome() != v1::CallOutcome::Accepted {
                    total.refused += count;
                }
                total.last = total.last.max(at);
            };
            add(&mut self.reporters, &record.reporter);
            add(&mut self.audiences, &token.audience);
            if !token.actors.is_empty() {
                add(&mut self.delegators, &token.subject);
            }
            let caller = token.actors.first().unwrap_or(&token.subject);
            if !caller.is_empty() {
                self.callers.entry(caller.clone()).or_default().add(&record);
            }
            if self.newest.len() < NEWEST {
                self.newest.push(record);
            }
        }
    }

    /// The number of entries that were read.
    pub(crate) const fn entries(&self) -> usize {
        self.counts.len()
    }

    /// If the scan left older entries unread, the time of the oldest one read, in Unix seconds.
    fn cut_at(&self) -> Option<u64> {
        let (oldest, ..) = self.counts.last().filter(|_| self.is_cut)?;
        Some(*oldest)
    }

    /// A sentence for each reason why calls may be missing.
    pub(crate) fn warnings(&self, now: u64) -> Vec<String> {
        let mut warnings = Vec::new();
        if let Some(oldest) = self.cut_at() {
            warnings.push(format!(
                "Only the newest {} of the call log were read. They cover the last {}, not the \
                 whole hour.",
                counted(self.entries(), "entry", "entries"),
                span(now.saturating_sub(oldest).max(1)),
            ));
        } else if self.is_cut {
            warnings.push("Only a part of the last hour has been searched.".to_owned());
        }
        if !self.gaps.is_empty() {
            let lost = (self.gaps.iter()).fold(0, |sum: u64, gap| sum.saturating_add(gap.count));
            let cause = |gap: &v1::CallGap| match gap.reporter.as_str() {
                "" => gap.cause.clone(),
                reporter => format!("{reporter}: {}", gap.cause),
            };
            let mut causes: Vec<_> = self.gaps.iter().map(cause).collect();
            causes.sort();
            causes.dedup();
            if causes.len() > CAUSES {
                causes.truncate(CAUSES);
                causes.push("and others".to_owned());
            }
            // The size of some gaps is unknown.
            let lost = match lost {
                0 => String::new(),
                lost => format!(" Calls not recorded: {}.", grouped(lost)),
            };
            warnings.push(format!(
                "The call log has gaps ({}), so calls may be missing here.{lost}",
                causes.join("; "),
            ));
        }
        if !self.unanswered.is_empty() {
            warnings.push(format!(
                "No answer from {}. Calls can be missing if at least half of the voters do not \
                 answer.",
                self.unanswered.join(" and "),
            ));
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) const NOW: u64 = 1_000_020;

    /// A page with the age in seconds, outcome and number of calls of each entry.
    pub(super) fn page(entries: &[(u64, v1::CallOutcome, u32)]) -> v1::SearchCallsResponse {
        let record = |(ago, outcome, count): &(u64, v1::CallOutcome, u32)| v1::DetailedRecord {
            token: Some(v1::CallToken::default()),
            calls: Some(v1::CallCount {
                time_ms: (NOW - ago) * 1_000,
                count: *count,
                outcome: (*outcome).into(),
                ..v1::CallCount::default()
            }),
            ..v1::DetailedRecord::default()
        };
        v1::SearchCallsResponse {
            records: entries.iter().map(record).collect(),
            ..v1::SearchCallsResponse::default()
        }
    }

    #[test]
    fn warnings_report_a_truncated_scan_log_gaps_and_unanswered_nodes() {
        let mut calls = Calls::ending(NOW);
        calls.add(v1::SearchCallsResponse {
            next_page_token: "more".to_owned(),
            unanswered_nodes: vec!["n3".to_owned()],
            gaps: vec![v1::CallGap {
                count: 1_200,
                reporter: "service:ledger".to_owned(),
                cause: "dropped".to_owned(),
                ..v1::CallGap::default()
            }],
            ..page(&[(90, v1::CallOutcome::Accepted, 1)])
        });
        let warnings = calls.warnings(NOW).join("\n");
        for expected in [
            "cover the last 90 s",
            "(service:ledger: dropped)",
            "not recorded: 1,200",
            "No answer from n3",
        ] {
            assert!(warnings.contains(expected), "{warnings}");
        }
        calls.add(page(&[]));
        assert_eq!(calls.warnings(NOW).len(), 2);
    }
}
