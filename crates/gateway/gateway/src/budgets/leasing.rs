//! Leases budget slices from the cluster and returns them. One request covers all budgets, so a
//! gateway causes at most one Raft log entry a second.

use std::{cmp::Reverse, sync::Arc, time::Duration};

use chancery_budget::Urgency;
use chancery_client::{Client, RetryPolicy, v1};
use metrics::Counter;
use tokio::time::{Instant, sleep_until, timeout};

use super::{Budget, Budgets, now};

const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(3);
/// The most reports that one `LeaseBudgets` request may have.
const MAX_REPORTS: usize = 4_096;
/// The most that the people's IDs in one request may take.
const MAX_PERSON_BYTES: usize = 256 << 10;
/// Optional reports are added to a request only until it has this many reports.
const MAX_WITH_OPTIONAL_REPORTS: usize = 128;

impl Budgets {
    /// Makes [`lease`](Self::lease) return every slice, and end.
    pub(crate) fn finish(&self) {
        self.finishing.cancel();
    }

    pub(crate) async fn lease(&self, client: &Client, leases: Counter) {
        let client = client.with_retry(RetryPolicy {
            deadline: TIMEOUT,
            ..RetryPolicy::default()
        });
        let send = |request: v1::LeaseBudgetsRequest| {
            leases.increment(1);
            let response = client.send(request);
            async { response.await.map_err(|error| error.to_string()) }
        };
        self.lease_with(send).await;
    }

    pub(super) async fn lease_with<F>(&self, send: impl Fn(v1::LeaseBudgetsRequest) -> F)
    where
        F: Future<Output = Result<v1::LeaseBudgetsResponse, String>>,
    {
        let (mut is_recalled, mut last_problem) = (false, String::new());
        loop {
            if self.finishing.is_cancelled() && !std::mem::replace(&mut is_recalled, true) {
                let table = self.table.read().clone();
                table.all().for_each(|it| it.account.lock().recall());
            }
            let next_at = Instant::now() + INTERVAL;
            let (budgets, request) = self.next_request(is_recalled);
            if budgets.is_empty() && is_recalled {
                return;
            } else if budgets.is_empty() {
                let demand = timeout(INTERVAL, self.demand.notified());
                self.finishing.run_until_cancelled(demand).await;
                continue;
            }
            match send(request)
                .await
                .and_then(|response| accept(&budgets, &response.leases))
            {
                Ok(()) if is_recalled && has_capacity(&budgets) => return,
                Ok(()) => last_problem.clear(),
                Err(problem) if problem == last_problem => {}
                Err(problem) => {
                    tracing::warn!(problem, "cannot lease budgets; trying again");
                    last_problem = problem;
                }
            }
            sleep_until(next_at).await;
        }
    }

    /// Builds a request from the most urgent reports. At equal urgency, the oldest lease goes
    /// first.
    fn next_request(&self, is_recalled: bool) -> (Vec<Arc<Budget>>, v1::LeaseBudgetsRequest) {
        let (table, now) = (self.table.read().clone(), now());
        let mut ranked = Vec::new();
        for budget in table.all() {
            let mut account = budget.account.lock();
            if let Some(urgency) = account.urgency(now) {
                ranked.push((Reverse(urgency), account.leased_at(), budget.clone()));
            }
        }
        ranked.sort_unstable_by_key(|(urgency, leased_at, _)| (*urgency, *leased_at));
        let required = ranked.partition_point(|(urgency, ..)| urgency.0 > Urgency::Optional);
        ranked.truncate(required.clamp(MAX_WITH_OPTIONAL_REPORTS, MAX_REPORTS));
        let mut person_bytes = 0;
        let fits = |budget: &Arc<Budget>| {
            person_bytes += person_length(budget);
            person_bytes <= MAX_PERSON_BYTES
        };
        let budgets: Vec<_> = ranked
            .into_iter()
            .map(|(.., budget)| budget)
            .take_while(fits)
            .collect();
        // One random id serves all new slices, because ids need to be unique only within a budget.
        let mut random = [0; 8];
        if budgets.is_empty() || aws_lc_rs::rand::fill(&mut random).is_err() {
            return Default::default();
        }
        let report = |budget: &Arc<Budget>| {
            let mut account = budget.account.lock();
            if is_recalled {
                account.recall();
            }
            v1::SliceReport {
                person: budget.person.as_ref().map(ToString::to_string),
                ..account.report(budget.id, u64::from_le_bytes(random), now)
            }
        };
        let request = v1::LeaseBudgetsRequest {
            reports: budgets.iter().map(report).collect(),
            consistency_token: table.state.map(|it| it.to_string()).unwrap_or_default(),
            ..Default::default()
        };
        (budgets, request)
    }
}

fn person_length(budget: &Arc<Budget>) -> usize {
    budget.person.as_ref().map_or(0, |it| it.as_str().len())
}

/// Whether a request for these budgets cannot have left one out.
fn has_capacity(budgets: &[Arc<Budget>]) -> bool {
    let person_bytes: usize = budgets.iter().map(person_length).sum();
    budgets.len() < MAX_REPORTS && person_bytes < MAX_PERSON_BYTES / 2
}

fn accept(budgets: &[Arc<Budget>], leases: &[v1::SliceLease]) -> Result<(), String> {
    if leases.len() != budgets.len() {
        return Err("the response does not match the request".to_owned());
    }
    for (budget, lease) in budgets.iter().zip(leases) {
        budget.account.lock().leased(lease);
        budget.changed.notify_waiters();
    }
    Ok(())
}
