//! Detects an exhausted budget, and a program that keeps retrying calls that the budget refuses.

use std::time::Duration;

use chancery_admin::{
    Failure,
    budget::{is_exhausted, list_budgets},
};
use chancery_client::{
    reasons::{self, ReasonCode},
    v1,
};
use chancery_proxy::SharedTraffic;

use crate::{Instance, terminal::is_raw};

/// The refusals of parallel calls fall into one round.
const ROUND: Duration = Duration::from_secs(1);
const MAX_ROUNDS: u32 = 5;
const ADVICE: &str = "to raise it, run `chancery refusals`";
/// The timeout for checking budgets after a run. It is short, because the check delays this
/// process's exit.
const BUDGET_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns a line for the run's summary if a budget refused a call. `None` if none did, or if the
/// budget has since been raised or reset.
pub(crate) async fn budget_advice(traffic: &SharedTraffic, instance: &Instance) -> Option<String> {
    traffic.lock().refusals.get(reasons::BUDGET_EXHAUSTED)?;
    let client = instance.client().ok()?;
    let listing = list_budgets(&client, v1::ListBudgetsRequest::default());
    let listed = tokio::time::timeout(BUDGET_CHECK_TIMEOUT, listing).await;
    let has_capacity = matches!(listed, Ok(Ok(all)) if !all.iter().any(is_exhausted));
    (!has_capacity).then(|| format!("A budget was exhausted: {ADVICE}"))
}

/// Resolves at the fifth round of refusals since a call last passed. A full-screen program shows the
/// cause itself, and its user may raise the budget and go on.
pub(crate) async fn until_futile(traffic: Option<SharedTraffic>) -> Failure {
    let Some(traffic) = traffic else {
        return std::future::pending().await;
    };
    let (mut rounds, mut refused, mut passed) = (0, 0, 0);
    while rounds < MAX_ROUNDS {
        tokio::time::sleep(ROUND).await;
        let traffic = traffic.lock();
        let now_refused = traffic
            .refusals
            .get(reasons::BUDGET_EXHAUSTED)
            .copied()
            .unwrap_or(0);
        let now_passed = traffic
            .answered
            .saturating_sub(traffic.refusals.values().sum());
        if now_passed > passed || is_raw() {
            rounds = 0;
        } else if now_refused > refused {
            rounds += 1;
        }
        (refused, passed) = (now_refused, now_passed);
    }
    Failure::refused("it kept retrying at an exhausted budget")
        .next(ADVICE)
        .with_reason(ReasonCode::BUDGET_EXHAUSTED)
}
