//! Commands such as suspensions and revocations, which are sent until they are answered.

use std::{future::Future, ops::ControlFlow, time::Duration};

use chancery_wire::reasons;
use tonic::{Code, Response, Status};

use crate::{
    attempt::Attempt,
    call::{Idempotence, jitter},
    client::Client,
    error::Error,
    retry::RetryPolicy,
};

/// The default retry delay after an overload refusal that specifies none.
const FULL_PAUSE: Duration = Duration::from_secs(1);

impl Client {
    /// Like [`Self::call`], but without a deadline. Use it for `Suspend`, `Revoke` and other
    /// commands that must succeed however long the cluster is unavailable. Drop the future to give
    /// up.
    ///
    /// The request must carry a request id ([`crate::meta`]). Every attempt uses the same id, so
    /// the command is executed once. The cluster refuses a request id that is older than a minute,
    /// except for commands that only suspend, revoke or end something.
    ///
    /// Every few seconds, `waits` is called with the reason for the delay, and can cancel the call.
    ///
    /// # Errors
    /// [`Error::Refused`] is final. Any other error was passed to `waits`, which ended the call. It
    /// is [`Error::Unknown`] if any attempt may have been executed.
    pub async fn call_until_answered<T, F, Fut>(
        &self,
        idempotence: Idempotence,
        attempt: F,
        waits: impl FnMut(&Error) -> ControlFlow<()>,
    ) -> Result<T, Error>
    where
        F: Fn(Attempt) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let client = self.with_short_deadline();
        let round = |idempotence| client.call(idempotence, &attempt);
        repeat(idempotence, round, waits).await
    }

    /// The same client, with a deadline that leaves time for one slow attempt or several quick
    /// ones.
    pub(crate) fn with_short_deadline(&self) -> Self {
        let retry = self.retry();
        self.with_retry(RetryPolicy {
            deadline: retry.deadline.min(retry.try_timeout + retry.pause_max),
            ..retry
        })
    }
}

/// Repeats `round` until it is answered or finally refused, or until `waits` ends it.
pub(crate) async fn repeat<T, Fut: Future<Output = Result<T, Error>>>(
    mut idempotence: Idempotence,
    round: impl Fn(Idempotence) -> Fut,
    mut waits: impl FnMut(&Error) -> ControlFlow<()>,
) -> Result<T, Error> {
    loop {
        let error = match round(idempotence).await {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        let Some(pause) = pause_after(&error) else {
            return Err(error);
        };
        if matches!(error, Error::Unknown { .. }) {
            idempotence = Idempotence::Repeated;
        }
        if waits(&error).is_break() {
            return Err(error);
        }
        let spread = pause / 2 * u32::from(jitter()) / 255;
        tokio::time::sleep(pause + spread).await;
    }
}

/// How long to wait before the next round; `None` after a final refusal.
fn pause_after(error: &Error) -> Option<Duration> {
    match error {
        Error::Unavailable { .. } | Error::Unknown { .. } => Some(Duration::ZERO),
        Error::Refused(refusal) if refusal.reason == reasons::OVERLOADED => refusal.retry_after,
        Error::Refused(refusal) if refusal.code == Code::ResourceExhausted => {
            let is_full = refusal.reason == reasons::REQUESTS_FULL;
            refusal.retry_after.or(is_full.then_some(FULL_PAUSE))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Refusal;

    fn refused(code: Code, reason: &str, retry_after: Option<Duration>) -> Error {
        Error::Refused(Refusal {
            retry_after,
            ..Refusal::new(code, reason, "")
        })
    }

    #[test]
    fn only_a_permanent_refusal_ends_the_retries() {
        let full = refused(Code::ResourceExhausted, "REQUESTS_FULL", None);
        assert_eq!(pause_after(&full), Some(FULL_PAUSE));
        let wait = Some(Duration::from_millis(70));
        let often = refused(Code::ResourceExhausted, "TOO_MANY_REJECTIONS", wait);
        assert_eq!(pause_after(&often), wait);
        let last = String::new();
        assert!(pause_after(&Error::Unknown { last }).is_some());

        let busy = refused(Code::Unavailable, "OVERLOADED", wait);
        assert_eq!(pause_after(&busy), wait);

        let many = refused(Code::ResourceExhausted, "REVOKED_TOKENS_FULL", None);
        assert_eq!(pause_after(&many), None);
        let role = refused(Code::PermissionDenied, "ROLE_MISSING", None);
        assert_eq!(pause_after(&role), None);
    }
}
