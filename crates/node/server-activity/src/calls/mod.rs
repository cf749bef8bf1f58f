//! Counts the calls that services report to this node, until they go into the activity table.

use std::{collections::BTreeSet, sync::Arc};

use chancery_activity::{Activity, CallKind, Calls};
use chancery_credential::SpiffeId;
use chancery_wire::{reasons, v1};
use foldhash::{HashMap, HashSet};

/// The memory limit for callers' call counts. Delegators' counts have a separate limit of the same
/// size, because most delegators can be people, who are filtered out later.
const MAX_BYTES: usize = 16 << 20;
/// The approximate size of one call counter in bytes, without its agent ID and audience.
const SUM_BYTES: usize = 128;
/// The maximum number of call counters of one agent: one per audience and kind of call.
const MAX_SUMS_OF_AGENT: usize = 128;
const MAX_INCOMPLETE_AUDIENCES: usize = 10_000;
/// How far an audience's last call may be out of date if the node that counted it has crashed.
const COPY_PRECISION_S: u64 = 60;
/// Refusals that are caused by the cluster or the enforcement point, and not by the agent.
const OUTAGES: [&str; 7] = [
    reasons::STALE,
    reasons::OVERLOADED,
    reasons::REVISION_UNKNOWN,
    reasons::CLUSTER_RESTORED,
    reasons::ISSUER_UNKNOWN,
    reasons::OWNER_UNREACHABLE,
    reasons::RECORDING_UNAVAILABLE,
];

/// The call counts that services reported to one node during one reporting interval.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct CallReport {
    pub calls: Vec<Calls>,
    /// The audiences whose counts are incomplete, because some calls were not recorded.
    pub incomplete: BTreeSet<String>,
}

impl CallReport {
    /// Drops the rows from copied batches, which count nothing, if `table` has a recent call like
    /// them. Otherwise every node would hear of a call from each node that stores it.
    pub(crate) fn drop_known_copies(&mut self, table: &Activity) {
        let is_known = |calls: &Calls| {
            let last = table
                .agent(&calls.agent)
                .and_then(|it| it.last_call_like(calls));
            last.is_some_and(|last| calls.at.saturating_sub(last) < COPY_PRECISION_S)
        };
        self.calls.retain(|it| it.count > 0 || !is_known(it));
    }
}

#[derive(Default)]
pub(crate) struct CallSums {
    callers: Sums,
    delegators: Sums,
    incomplete: BTreeSet<String>,
}

#[derive(Default)]
struct Sums {
    of_agent: HashMap<SpiffeId, Vec<Sum>>,
    /// Sums share their audience, so that comparing it rarely misses the CPU cache.
    audiences: HashSet<Arc<str>>,
    bytes: usize,
}

struct Sum {
    audience: Arc<str>,
    kind: CallKind,
    count: u32,
}

impl CallSums {
    pub(crate) fn add(&mut self, batch: &v1::ReportCallsRequest) {
        for entry in &batch.tokens {
            let Some(token) = &entry.token else {
                continue;
            };
            if !self.add_token(token, &entry.calls, true) {
                self.note_loss(&token.audience);
            }
        }
    }

    /// Notes which audiences an agent has used, and leaves the counting to another node.
    pub(crate) fn add_copy(&mut self, entry: &v1::TokenCalls) {
        if let Some(token) = &entry.token {
            self.add_token(token, &entry.calls, false);
        }
    }

    pub(crate) fn note_loss(&mut self, audience: &str) {
        if self.incomplete.len() < MAX_INCOMPLETE_AUDIENCES && !self.incomplete.contains(audience) {
            self.incomplete.insert(audience.to_owned());
        }
    }

    /// Counts a token's calls for its acting agent and its delegators. Returns whether all accepted
    /// calls fit within the limits.
    fn add_token(
        &mut self,
        token: &v1::CallToken,
        calls: &[v1::CallCount],
        is_counted: bool,
    ) -> bool {
        let (mut accepted, mut refused, mut blocked) = (0_u32, 0_u32, 0_u32);
        for call in calls {
            let sum = match call.outcome() {
                v1::CallOutcome::Accepted => &mut accepted,
                v1::CallOutcome::Refused if is_caused_by_agent(&call.reason) => &mut refused,
                _ => &mut blocked,
            };
            *sum = sum.saturating_add(call.count);
        }
        let counted = |count: u32| (is_counted && count > 0).then_some(count);
        let accepted = (accepted > 0).then_some(counted(accepted).unwrap_or(0));
        let (refused, blocked) = (counted(refused), counted(blocked));
        let mut chain = token.actors.iter().chain([&token.subject]);
        let caller = chain.next().unwrap_or(&token.subject);
        let audience = &token.audience;
        let mut is_complete = (self.callers).add(caller, audience, CallKind::Accepted, accepted);
        (self.callers).add(caller, audience, CallKind::Refused, refused);
        (self.callers).add(caller, audience, CallKind::Blocked, blocked);
        for agent in chain.filter(|agent| *agent != caller) {
            is_complete &= (self.delegators).add(agent, audience, CallKind::Delegated, accepted);
        }
        is_complete
    }

    /// The calls of registered agents, as received at `now`, in seconds since the Unix epoch.
    pub(crate) fn into_report(
        self,
        now: u64,
        is_registered: impl Fn(&SpiffeId) -> bool,
    ) -> CallReport {
        let agents = (self.callers.of_agent.into_iter()).chain(self.delegators.of_agent);
        let registered = agents.filter(|(agent, _)| is_registered(agent));
        let calls = registered.flat_map(|(agent, sums)| {
            sums.into_iter().map(move |sum| Calls {
                agent: agent.clone(),
                audience: (*sum.audience).into(),
                kind: sum.kind,
                count: sum.count,
                at: now,
            })
        });
        CallReport {
            calls: calls.collect(),
            incomplete: self.incomplete,
        }
    }
}

impl Sums {
    /// Adds `count` to the sum for this agent, audience and kind. Returns false if a new sum would
    /// exceed the limits.
    fn add(&mut self, agent: &str, audience: &str, kind: CallKind, count: Option<u32>) -> bool {
        let Some(count) = count.filter(|_| !agent.is_empty()) else {
            return true;
        };
        let known = self.of_agent.get_mut(agent).map_or(&mut [][..], |it| it);
        let is_same = |sum: &&mut Sum| sum.kind == kind && *sum.audience == *audience;
        if let Some(sum) = known.iter_mut().find(is_same) {
            sum.count = sum.count.saturating_add(count);
            return true;
        }
        if known.len() >= MAX_SUMS_OF_AGENT || self.bytes >= MAX_BYTES {
            return false;
        }
        if let Ok(id) = agent.parse::<SpiffeId>() {
            self.bytes += SUM_BYTES + agent.len() + audience.len();
            let shared = self.audiences.get(audience).cloned();
            let audience = shared.unwrap_or_else(|| audience.into());
            self.audiences.insert(audience.clone());
            let sums = self.of_agent.entry(id);
            sums.or_insert_with(|| Vec::with_capacity(1)).push(Sum {
                audience,
                kind,
                count,
            });
        }
        true
    }
}

/// Whether a refused call counts against the agent. Refusals caused by a suspension, a revocation
/// or an outage do not.
fn is_caused_by_agent(reason: &str) -> bool {
    !(reason.ends_with("_REVOKED") || reason.ends_with("_SUSPENDED") || OUTAGES.contains(&reason))
}

#[cfg(test)]
mod tests;
