//! Slows down the heartbeats to learners.
//!
//! A learner starts no election and counts for no quorum, and it learns the commit index from the
//! stream of entries. Heartbeats at a voter's rate would only cost both sides CPU time.

use std::time::Duration;

use crate::runtime::disable_timeout;

/// The longest delay. It keeps a learner well within the time after which it counts as silent.
const MAX_DELAY: Duration = Duration::from_millis(250);

/// Sends a heartbeat after a delay, during which openraft merges the following ones. Returns `None`
/// if the answer takes longer than `limit`, which is openraft's timeout.
///
/// The delay is at most `limit`, and so below the election timeout of a learner that is promoted
/// meanwhile.
pub(super) async fn delayed<T>(limit: Duration, send: impl Future<Output = T>) -> Option<T> {
    disable_timeout();
    tokio::time::sleep(limit.min(MAX_DELAY)).await;
    tokio::time::timeout(limit, send).await.ok()
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use openraft::AsyncRuntime as _;

    use super::*;
    use crate::runtime::Runtime;

    #[tokio::test]
    async fn the_timeout_of_a_heartbeat_starts_after_its_delay() {
        let limit = Duration::from_millis(20);
        let answered = Runtime::timeout(Duration::ZERO, delayed(limit, ready(7)));
        assert!(matches!(answered.await, Ok(Some(7))));
        assert_eq!(delayed(limit, pending::<()>()).await, None);
    }
}
