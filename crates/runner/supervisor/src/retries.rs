//! Notices a program that keeps retrying at an exhausted budget.

use std::time::Duration;

use chancery_admin::Failure;
use chancery_proxy::{BUDGET_EXHAUSTED, SharedTraffic};

use crate::terminal::is_raw;

/// The refusals of parallel calls fall into one round.
const ROUND: Duration = Duration::from_secs(1);
const MAX_ROUNDS: u32 = 5;
pub(crate) const ADVICE: &str = "to raise it, run `chancery refusals`";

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
        let now_refused = traffic.refusals.get(BUDGET_EXHAUSTED).copied().unwrap_or(0);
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
        .with_reason(BUDGET_EXHAUSTED)
}
