//! Runs a stream's work in its own task, whether or not the caller reads the responses.
//!
//! A response stream is polled only while there is room to send. If its work obtained a [scheduler
//! permit](crate::scheduler::FairScheduler) while the caller was not reading, it would hold that
//! permit indefinitely. A few unread streams could then starve all other callers.

use std::future::Future;

use tokio_util::task::AbortOnDropHandle;

use crate::request_log;

/// Starts the work in a task of its own, which is aborted when the returned future is dropped.
pub fn spawn_abort_on_drop<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> impl Future<Output = T> + Send + 'static {
    let work = request_log::CURRENT.scope(request_log::current(), work);
    let working = AbortOnDropHandle::new(tokio::spawn(work));
    async move {
        match working.await {
            Ok(done) => done,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down, and this task with it.
            Err(_) => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::poll;

    use super::*;
    use crate::{caller::QuotaKey, scheduler::FairScheduler};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn an_unread_stream_does_not_hold_its_permit() {
        let scheduler = FairScheduler::new(1);
        let first = scheduler.take(QuotaKey::UnknownKeys).await;
        let waiting = scheduler.clone();
        let mut unread = std::pin::pin!(spawn_abort_on_drop(async move {
            let _turn = waiting.take(QuotaKey::UnknownKeys).await;
        }));
        assert!(poll!(&mut unread).is_pending(), "it waits behind the first");
        drop(first);
        let another = scheduler.take(QuotaKey::UnknownKeys);
        let another = tokio::time::timeout(Duration::from_secs(60), another).await;
        drop(another.unwrap());
        unread.await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn dropping_the_future_aborts_its_task() {
        let scheduler = FairScheduler::new(1);
        let held = scheduler.clone();
        let (begun, has_begun) = tokio::sync::oneshot::channel();
        let work = spawn_abort_on_drop(async move {
            let _turn = held.take(QuotaKey::UnknownKeys).await;
            begun.send(()).unwrap();
            std::future::pending::<()>().await;
        });
        has_begun.await.unwrap();
        drop(work);
        let another = scheduler.take(QuotaKey::UnknownKeys);
        let another = tokio::time::timeout(Duration::from_secs(60), another).await;
        drop(another.unwrap());
    }
}
