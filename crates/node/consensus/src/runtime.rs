//! openraft's runtime: Tokio, except that a request can opt out of openraft's timeout.
//!
//! openraft cancels a vote request after the minimum election timeout, and has no separate setting
//! for it. A voter responds only when it has synced its vote, so no vote from a slow disk would
//! ever be counted (docs/decisions/0061).

use std::{
    cell::Cell,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use openraft::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::TokioRuntime;
use tokio::time::Sleep;

tokio::task_local! {
    /// Whether the future that is being polled has disabled its [`Timeout`].
    static IS_DISABLED: Cell<bool>;
}

/// Disables the innermost timeout that openraft has put around the calling future, if there is
/// one. The caller must enforce a timeout of its own.
pub(crate) fn disable_timeout() {
    let _ = IS_DISABLED.try_with(|is_disabled| is_disabled.set(true));
}

#[derive(Debug, thiserror::Error)]
#[error("the deadline has elapsed")]
pub(crate) struct Elapsed;

pub(crate) struct Timeout<F> {
    future: Pin<Box<F>>,
    /// The timer that ends the wait; `None` after [`disable_timeout`].
    deadline: Option<Pin<Box<Sleep>>>,
}

impl<F> Timeout<F> {
    fn new(deadline: Sleep, future: F) -> Self {
        Self {
            future: Box::pin(future),
            deadline: Some(Box::pin(deadline)),
        }
    }
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let (output, is_disabled) = IS_DISABLED.sync_scope(Cell::new(false), || {
            let output = self.future.as_mut().poll(context);
            (output, IS_DISABLED.with(Cell::get))
        });
        if is_disabled {
            self.deadline = None;
        }
        match (output, &mut self.deadline) {
            (Poll::Pending, Some(deadline)) => {
                deadline.as_mut().poll(context).map(|()| Err(Elapsed))
            }
            (output, _) => output.map(Ok),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;

    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Timeout<F> {
        Timeout::new(Self::sleep(duration), future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Timeout<F> {
        Timeout::new(Self::sleep_until(deadline), future)
    }

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        TokioRuntime::spawn(future)
    }

    fn sleep(duration: Duration) -> Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_future_disables_only_its_own_timeout() {
        let outer = Runtime::timeout(Duration::ZERO, async {
            disable_timeout();
            Runtime::timeout(Duration::from_millis(20), std::future::pending::<()>()).await
        });
        assert!(matches!(outer.await, Ok(Err(Elapsed))));
    }
}
