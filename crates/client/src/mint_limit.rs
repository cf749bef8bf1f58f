//! Adapts the number of a client's concurrent mints to what the cluster can serve.
//!
//! A refused or abandoned request costs a node almost as much as a token. Under overload, excess
//! mints therefore wait in the client, and fail there if they cannot be sent in time. A mint keeps
//! its slot while it is retried, so the limit bounds retries too. The limit halves when an attempt
//! is shed or slow, and grows with prompt responses.

use std::time::Duration;

use chancery_revocation::BootTime;
use chancery_wire::reasons;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tonic::Status;

use crate::{
    clock::SystemClock,
    error::{Error, reason_of},
    retry::RetryPolicy,
};

/// The limit of a client that has seen no overload: what its streams to one node can carry.
const MAX: usize = crate::lane::STREAMS * crate::shared_stream::WINDOW;
/// The number of fast responses after which the limit on concurrent mints grows by one.
const RESPONSES_PER_STEP: usize = 4;
/// An attempt is slow after half of its timeout, but never before this time.
const MIN_SLOW: Duration = Duration::from_millis(250);
/// After this long without a sign of overload, the limit returns to [`MAX`].
const RECOVERY: Duration = Duration::from_secs(10);

pub(crate) struct MintLimit {
    slots: Semaphore,
    state: Mutex<State>,
}

struct State {
    limit: usize,
    /// How many slots are in use above a lowered limit. When released, they are not reused.
    excess: usize,
    prompt_responses: usize,
    lowered_at: Option<BootTime>,
}

/// The right to send one mint, with its retries.
pub(crate) struct Slot<'a>(&'a MintLimit);

/// Times one mint attempt. When dropped, it lowers the concurrency limit if the attempt was slow.
struct Timer<'a> {
    limit: &'a MintLimit,
    began: BootTime,
    slow: Duration,
}

impl Default for MintLimit {
    fn default() -> Self {
        Self {
            slots: Semaphore::new(MAX),
            state: Mutex::new(State {
                limit: MAX,
                excess: 0,
                prompt_responses: 0,
                lowered_at: None,
            }),
        }
    }
}

impl MintLimit {
    /// Waits for a slot while there is still time for an attempt, and deducts the wait from the
    /// deadline in `retry`.
    pub(crate) async fn acquire(&self, retry: &mut RetryPolicy) -> Result<Slot<'_>, Error> {
        if let Ok(permit) = self.slots.try_acquire() {
            permit.forget();
            return Ok(Slot(self));
        }
        let began = SystemClock::boot();
        let longest = retry.deadline - retry.try_timeout.saturating_mul(2).min(retry.deadline / 2);
        let Ok(Ok(permit)) = tokio::time::timeout(longest, self.slots.acquire()).await else {
            return Err(Error::Unavailable {
                last: "the mint was not sent, because earlier ones are still waiting for an \
                       overloaded or unreachable cluster"
                    .to_owned(),
                refusal: None,
            });
        };
        permit.forget();
        retry.deadline = retry.deadline.saturating_sub(SystemClock::elapsed(began));
        Ok(Slot(self))
    }

    /// Whether the client has seen overload recently.
    pub(crate) fn is_lowered(&self) -> bool {
        let lowered_at = self.state.lock().lowered_at;
        lowered_at.is_some_and(|at| SystemClock::elapsed(at) < RECOVERY)
    }

    /// Runs one attempt, and adjusts the limit to its outcome.
    pub(crate) async fn observe<T>(
        &self,
        try_timeout: Duration,
        attempt: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let timer = Timer {
            limit: self,
            began: SystemClock::boot(),
            slow: (try_timeout / 2).max(MIN_SLOW),
        };
        let outcome = attempt.await;
        match &outcome {
            Err(status) if reason_of(status).as_deref() == Some(reasons::OVERLOADED) => {
                self.lower(timer.began);
            }
            Ok(_) if SystemClock::elapsed(timer.began) < timer.slow / 2 => self.raise(),
            _ => {}
        }
        outcome
    }

    /// Halves the limit, based on the slots in use, unless it was lowered since this attempt began.
    fn lower(&self, attempt_began: BootTime) {
        let mut state = self.state.lock();
        if state.lowered_at.is_some_and(|at| attempt_began <= at) {
            return;
        }
        let in_use = state.limit.saturating_sub(self.slots.available_permits());
        let limit = (in_use / 2).max(1);
        let fewer = state.limit - limit;
        state.excess += fewer - self.slots.forget_permits(fewer);
        (state.limit, state.prompt_responses) = (limit, 0);
        state.lowered_at = Some(SystemClock::boot());
    }

    fn raise(&self) {
        let mut state = self.state.lock();
        let Some(lowered_at) = state.lowered_at else {
            return;
        };
        state.prompt_responses += 1;
        // While mints are waiting, lifting the limit at once would overload the node again.
        let is_over =
            SystemClock::elapsed(lowered_at) >= RECOVERY && self.slots.available_permits() > 0;
        let step = usize::from(state.prompt_responses.is_multiple_of(RESPONSES_PER_STEP));
        let more = if is_over { MAX - state.limit } else { step };
        state.limit += more;
        state.lowered_at = (state.limit < MAX).then_some(lowered_at);
        self.release(&mut state, more);
    }

    fn release(&self, state: &mut State, slots: usize) {
        let dropped = state.excess.min(slots);
        state.excess -= dropped;
        self.slots.add_permits(slots - dropped);
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.0.release(&mut self.0.state.lock(), 1);
    }
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        if SystemClock::elapsed(self.began) >= self.slow {
            self.limit.lower(self.began);
        }
    }
}

#[cfg(test)]
mod tests {
    use chancery_wire::v1;
    use futures::FutureExt;

    use super::*;
    use crate::error::status_of;

    const NEVER_SLOW: Duration = Duration::from_secs(3_600);

    fn take(limit: &MintLimit, most: usize) -> Vec<Slot<'_>> {
        let next = |_| {
            limit
                .acquire(&mut RetryPolicy::default())
                .now_or_never()?
                .ok()
        };
        (0..most).map_while(next).collect()
    }

    async fn shed(limit: &MintLimit) {
        let attempt = async {
            tokio::task::yield_now().await;
            Err::<(), _>(status_of(v1::Refusal {
                reason: reasons::OVERLOADED.to_owned(),
                ..v1::Refusal::default()
            }))
        };
        limit.observe(NEVER_SLOW, attempt).await.unwrap_err();
    }

    #[tokio::test]
    async fn concurrent_refusals_halve_the_limit_once_and_successes_restore_it() {
        let limit = MintLimit::default();
        let slots = take(&limit, 8);
        tokio::join!(shed(&limit), shed(&limit), shed(&limit));
        drop(slots);
        assert_eq!(take(&limit, MAX).len(), 4);
        for _ in 0..MAX * RESPONSES_PER_STEP {
            limit.observe(NEVER_SLOW, async { Ok(()) }).await.unwrap();
        }
        assert_eq!(take(&limit, 2 * MAX).len(), MAX);
        assert!(!limit.is_lowered());
    }

    #[tokio::test]
    async fn after_a_timeout_excess_mints_fail_without_being_sent() {
        let limit = MintLimit::default();
        let _slot = take(&limit, 1);
        let attempt = limit.observe::<()>(MIN_SLOW, std::future::pending());
        let mut attempt = Box::pin(attempt);
        assert!(futures::poll!(&mut attempt).is_pending());
        tokio::time::timeout(MIN_SLOW, attempt).await.unwrap_err();
        let mut retry = RetryPolicy {
            deadline: Duration::from_millis(2),
            ..RetryPolicy::default()
        };
        let excess = limit.acquire(&mut retry).await;
        assert!(matches!(excess, Err(Error::Unavailable { .. })));
    }
}
