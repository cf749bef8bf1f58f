//! Suspends subjects as an operator does, and measures how long enforcement takes.

use std::{
    ops::ControlFlow,
    time::{Duration, Instant},
};

use chancery_client::{Client, Error, meta, v1};
use v1::{EnforcementState, Wait, subject::Subject};

/// Suspends `subject`, and retries for as long as the cluster is not available.
///
/// # Panics
/// When it is refused.
pub async fn suspend_at_any_time(operator: &Client, subject: Subject) {
    let retry_always = |_: &Error| ControlFlow::Continue(());
    operator
        .suspend(request(subject))
        .until_answered(retry_always)
        .await
        .unwrap();
}

/// Suspends `subject`, waits until that is enforced on every node, and returns how long both took.
///
/// # Panics
/// When it is refused, or not enforced in time.
pub async fn suspend(operator: &Client, subject: Subject) -> Duration {
    let began = Instant::now();
    let request = request(subject);
    let suspended = operator.suspend(request).await;
    let committed = suspended.unwrap().committed.unwrap();
    let token = &committed.consistency_token;
    let enforcement = operator
        .await_enforced(token, Wait::Nodes, Duration::from_secs(20))
        .await
        .unwrap();
    assert_eq!(
        enforcement.state(),
        EnforcementState::Enforced,
        "{enforcement:?}"
    );
    began.elapsed()
}

fn request(subject: Subject) -> v1::SuspendRequest {
    let mut meta = meta("a test").unwrap().unwrap();
    meta.set_wait(Wait::Nodes);
    v1::SuspendRequest {
        meta: Some(meta),
        subject: Some(v1::Subject {
            subject: Some(subject),
        }),
    }
}
