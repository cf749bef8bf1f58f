//! Checks that every failed request and every missing call record is explained by a fault that the
//! drill injected.

use std::{collections::HashMap, ops::RangeInclusive};

use chancery_client::v1;

use crate::{
    http_client::KEPT_CONNECTION_ENDED,
    load::{Failure, Tally},
};

/// The length of the period that a gap in the call log covers. When a node stops reporting calls,
/// the gap is dated this long after its last report. Any call in between may be missing.
const SILENCE_MS: u64 = 15_000;
/// How many requests may fail because a node closed an idle HTTP/1.1 connection just as the client
/// reused it. No server can prevent that race, but it is rare. The drill's clean shutdowns close
/// about a thousand connections, and more failures than this indicate a bug.
const MOST_CROSSINGS: usize = 3;

#[derive(Default)]
pub struct Faults {
    /// When the first token was signed with a shared key.
    pub shared_since_ms: Option<u64>,
    /// The periods from each `kill -9` until the load balancer can have noticed that the process is
    /// gone.
    pub kills: Vec<RangeInclusive<u64>>,
    /// The periods during which a node was shut down cleanly or removed.
    pub stops: Vec<RangeInclusive<u64>>,
    /// The periods during which all voters were down, each until they served again.
    pub outages: Vec<RangeInclusive<u64>>,
}

impl Faults {
    /// Panics if a request failed that should not have.
    pub fn check_requests(&self, tally: &Tally) {
        let since_ms = self.shared_since_ms.unwrap();
        let overlaps = |periods: &[RangeInclusive<u64>], failure: &Failure| {
            (periods.iter()).any(|it| {
                it.start() <= failure.during_ms.end() && failure.during_ms.start() <= it.end()
            })
        };
        let (mut earlier, mut at_kills, mut in_outages, mut unexplained) = (0, 0, 0, Vec::new());
        let mut crossings = 0;
        for failure in &tally.failures {
            match failure.answer.0 {
                _ if *failure.during_ms.end() < since_ms => earlier += 1,
                0 | 502..=504 if overlaps(&self.outages, failure) => in_outages += 1,
                0 | 502 if overlaps(&self.kills, failure) => at_kills += 1,
                // The Spring service retries a failed introspection once. It answers 503 if the
                // retry also reached the node that was being killed.
                503 if failure.request == "Spring" && overlaps(&self.kills, failure) => {
                    at_kills += 1
                }
                0 if failure.answer.1.contains(KEPT_CONNECTION_ENDED)
                    && overlaps(&self.stops, failure) =>
                {
                    crossings += 1
                }
                _ => unexplained.push(failure),
            }
        }
        println!(
            "{} tokens, {} calls of Spring, {} JWKS fetches",
            tally.tokens,
            tally.calls.len(),
            tally.fetches
        );
        println!(
            "failed requests: {earlier} before the shared key, {at_kills} at a killed node, {in_outages} while all voters were down, {crossings} as an idle connection closed, {} others",
            unexplained.len()
        );
        let count = unexplained.len();
        unexplained.dedup_by(|a, b| {
            a.answer == b.answer && a.during_ms.start().abs_diff(*b.during_ms.start()) < 60_000
        });
        for failure in unexplained.iter().take(30) {
            println!(
                "{} at {:?}: {:?}",
                failure.request, failure.during_ms, failure.answer
            );
        }
        assert_eq!(count, 0, "requests failed without a cause");
        assert!(crossings <= MOST_CROSSINGS);
    }

    /// Checks the call log, and returns a summary. A call may be missing only during a period that
    /// the log reports as a gap. Each gap must coincide with the kill of a node.
    pub fn check_calls(
        &self,
        tally: &Tally,
        log: &v1::ListCallsResponse,
    ) -> Result<String, String> {
        if let Some(node) = log.unanswered_nodes.first() {
            return Err(format!("{node} did not answer"));
        }
        let mut recorded = HashMap::<&str, u32>::new();
        for record in &log.records {
            *recorded
                .entry(&record.token.as_ref().unwrap().token_id)
                .or_default() += record.calls.as_ref().unwrap().count;
        }
        let covers = |gap: &v1::CallGap, time_ms: u64| {
            (gap.time_ms - SILENCE_MS - 1_000..=gap.time_ms).contains(&time_ms)
        };
        let missing = Vec::from_iter(
            tally
                .calls
                .iter()
                .filter(|(id, _)| !recorded.contains_key(id.as_str())),
        );
        let twice = recorded.values().filter(|count| **count > 1).count();
        if let Some((id, time_ms)) = missing
            .iter()
            .find(|it| !log.gaps.iter().any(|gap| covers(gap, *it.1)))
        {
            return Err(format!(
                "the call with {id} at {time_ms} is in none of {:?}",
                log.gaps
            ));
        }
        let is_of_kill = |gap| self.kills.iter().any(|kill| covers(gap, *kill.start()));
        if let Some(gap) = log.gaps.iter().find(|gap| !is_of_kill(gap)) {
            return Err(format!("no node was killed at {gap:?}"));
        }
        let (missing, gaps) = (missing.len(), log.gaps.len());
        Ok(format!(
            "call log: {missing} calls are in the {gaps} gaps of killed nodes, and {twice} were repeated"
        ))
    }
}
