//! Records the calls that a stopped agent attempts. It gets no token, so no gateway sees them. Its
//! proxy names each one in a header of a request that this node refuses.

use std::collections::BTreeMap;

use chancery_calls::Batch;
use chancery_machine::SystemClock;
use chancery_server_listener::caller::Identity;
use chancery_wire::v1;

use super::{Calls, LocalCalls, gaps::Cause};

/// How many different attempts are recorded in a second. Further ones are a gap.
const MAX_KINDS: usize = 1_024;
/// One agent's share of those.
const MAX_KINDS_OF_AGENT: usize = 32;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Kind {
    instance: u64,
    /// The audience, the method and the tool.
    call: [String; 3],
    reason: &'static str,
}

/// The attempts that are not stored yet.
#[derive(Default)]
pub(super) struct Attempts {
    process: u64,
    sequence: u64,
    /// By agent: when each kind was first attempted, and how often.
    waiting: BTreeMap<String, BTreeMap<Kind, (u64, u32)>>,
    kinds: usize,
    dropped: u64,
}

impl Attempts {
    pub(super) fn new(process: u64) -> Self {
        // The node's gaps are numbered under `process` itself.
        Self {
            process: !process,
            ..Self::default()
        }
    }

    fn add(&mut self, agent: &str, kind: Kind, now_ms: u64) {
        let own = self.waiting.entry(agent.to_owned()).or_default();
        if let Some((_, count)) = own.get_mut(&kind) {
            *count = count.saturating_add(1);
        } else if self.kinds < MAX_KINDS && own.len() < MAX_KINDS_OF_AGENT {
            own.insert(kind, (now_ms, 1));
            self.kinds += 1;
        } else {
            self.dropped += 1;
        }
    }

    fn take(&mut self, now_ms: u64) -> Vec<v1::RecordCallsRequest> {
        let mut entries = Vec::with_capacity(std::mem::take(&mut self.kinds));
        for (agent, kinds) in std::mem::take(&mut self.waiting) {
            for (kind, (time_ms, count)) in kinds {
                let [audience, method, tool] = kind.call;
                entries.push(v1::DetailedCalls {
                    token: Some(v1::CallToken {
                        audience,
                        subject: agent.clone(),
                        instance: kind.instance,
                        ..v1::CallToken::default()
                    }),
                    calls: vec![v1::DetailedCall {
                        time_ms,
                        count,
                        method,
                        tool,
                        outcome: v1::CallOutcome::Refused.into(),
                        reason: kind.reason.to_owned(),
                        ..v1::DetailedCall::default()
                    }],
                });
            }
        }
        // This many fit into a batch, even with the longest SPIFFE IDs.
        let reports = entries.chunks(32).map(|entries| {
            self.sequence += 1;
            let mut report = v1::RecordCallsRequest::default();
            (report.process, report.sequence) = (self.process, self.sequence);
            (report.time_ms, report.tokens) = (now_ms, entries.to_vec());
            report.dropped = std::mem::take(&mut self.dropped);
            report
        });
        reports.collect()
    }
}

impl LocalCalls {
    /// Notes that a stopped agent was refused for `reason`. `call` is what the agent says that it
    /// attempted: a connection's audience, a method and optionally a tool, separated by spaces.
    pub fn add_attempt(&self, caller: &Identity, call: &str, reason: &'static str) {
        let Some(agent) = caller.agent() else { return };
        let mut words = call.split(' ');
        let call = [512, 64, 128].map(|limit| {
            let letters = words.next().unwrap_or_default().chars();
            String::from_iter(letters.filter(char::is_ascii_graphic).take(limit))
        });
        let instance = caller.instance().map_or(0, |it| it.0);
        self.attempts.lock().add(
            agent.as_str(),
            Kind {
                instance,
                call,
                reason,
            },
            SystemClock::wall_ms(),
        );
    }
}

impl Calls {
    pub(super) async fn store_attempts(&self) {
        let reports = self.local.attempts.lock().take(SystemClock::wall_ms());
        for report in reports {
            let reporter = self.own_name();
            let calls = report.tokens.iter().flat_map(|it| &it.calls);
            let count = calls.map(|it| u64::from(it.count)).sum::<u64>() + report.dropped;
            let (_, batch) = Batch::encode_report(reporter.clone(), &report);
            self.count_first_acceptance(report);
            if !matches!(self.store(batch).await, Ok(1..)) {
                self.local.add_gap(&reporter, Cause::Disk, count);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_attempts_is_a_gap_and_hides_no_other_agent() {
        let mut attempts = Attempts::new(1);
        let kind = |instance| Kind {
            instance,
            call: Default::default(),
            reason: "",
        };
        (0..2_000).for_each(|it| attempts.add("a", kind(it), 1));
        (0..2).for_each(|_| attempts.add("b", kind(0), 1));
        let reports = attempts.take(2);
        assert_eq!(reports[0].tokens.len() as u64 + reports[0].dropped, 2_000);
        assert_eq!(reports[1].tokens[0].calls[0].count, 2);
        assert!(attempts.take(3).is_empty());
    }
}
