//! Waits for a condition, never for a fixed time.

use std::{future::Future, time::Duration};

use tokio::time::Instant;

/// How long a condition may take on a busy machine before the test gives up.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_millis(400);

/// Polls until `condition` returns something. A slow condition, such as one that runs a command, is
/// polled less often as the wait grows, so that waiting does not keep a core busy.
///
/// # Panics
/// When it returns nothing for a minute.
pub async fn until<T, F, Fut>(what: &str, condition: F) -> T
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Option<T>>,
{
    poll(what, LONGEST_PAUSE, condition).await
}

/// Like [`until`], for a wait whose duration is measured: the pauses do not grow.
///
/// # Panics
/// When `condition` returns nothing for a minute.
pub async fn until_promptly<T, F, Fut>(what: &str, condition: F) -> T
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Option<T>>,
{
    poll(what, SHORTEST_PAUSE, condition).await
}

async fn poll<T, F, Fut>(what: &str, longest_pause: Duration, mut condition: F) -> T
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Option<T>>,
{
    let polling = async {
        let first = Instant::now();
        loop {
            let latest = Instant::now();
            if let Some(found) = condition().await {
                return found;
            }
            let pause = (latest.elapsed() * 8).min(first.elapsed() / 5);
            tokio::time::sleep(pause.clamp(SHORTEST_PAUSE, longest_pause)).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, polling)
        .await
        .unwrap_or_else(|_| panic!("within {WAIT_TIMEOUT:?} it was never so that {what}"))
}
