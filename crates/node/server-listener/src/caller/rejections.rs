//! The rate limit on rejected requests. A caller that is rejected too often is briefly blocked,
//! without affecting other callers. Its responses are delayed until the block ends, so sending more
//! requests gains it nothing and costs the node very little.

use std::sync::Arc;
use std::time::Duration;

use chancery_revocation::Clock;
use chancery_wire::reasons::{self, ReasonCode};
use tokio::sync::Semaphore;
use tonic::{Code, Status};

use super::{
    bounds::{Quota, QuotaKey},
    quota_counter::QuotaCounter,
    refusal::{Refusal, reason_of},
};
use crate::rate_limit::Rates;

/// The longest delay of a response.
const LONGEST_DELAY: Duration = Duration::from_millis(500);
/// The quota of refusals being delayed at once (about 4 KiB each). Further ones are not delayed.
const DELAYED: Quota = Quota {
    principal: 2048,
    address: 512,
    unauthenticated: 4096,
    shared: 2048,
};
/// The maximum number of delayed responses for all callers together.
const DELAYED_OF_ALL: usize = 8192;

/// Counts the rejections of each caller.
pub(super) struct Rejections {
    share: Quota,
    delayed: Arc<QuotaCounter>,
    delayed_of_all: Arc<Semaphore>,
    rates: Rates<QuotaKey, Arc<dyn Clock + Send + Sync>>,
}

impl Rejections {
    pub(super) fn new(share: Quota, clock: Arc<dyn Clock + Send + Sync>) -> Self {
        Self {
            share,
            delayed: QuotaCounter::new(),
            delayed_of_all: Arc::new(Semaphore::new(DELAYED_OF_ALL)),
            rates: Rates::new(clock),
        }
    }

    /// Refuses a request of `caller` while it has too many rejections.
    ///
    /// # Errors
    /// `TOO_MANY_REJECTIONS`, with the time until it is served again.
    pub(super) fn check(&self, caller: &QuotaKey) -> Result<(), Refusal> {
        let mut waits = [Some(caller), caller.group()].into_iter().flatten();
        match waits.find_map(|holder| self.rates.debt(holder)) {
            Some(wait) => Err(too_many(caller, self.bound(caller), wait)),
            None => Ok(()),
        }
    }

    /// Counts a response to `caller`, if it is a rejection that is the caller's fault.
    pub(super) fn count(&self, caller: &QuotaKey, code: Code) {
        if !is_callers_fault(code) {
            return;
        }
        for holder in [Some(caller), caller.group()].into_iter().flatten() {
            // If none is left, the next `check` refuses.
            let _ = self.rates.take(holder, self.bound(holder));
        }
    }

    /// Delays a refusal of [`check`](Self::check) until `caller` would be served again, but for no
    /// more than half of `limit`, the time that it has for a response. Returns any other refusal at
    /// once.
    pub(super) async fn delay(
        &self,
        caller: &QuotaKey,
        limit: Duration,
        refusal: Refusal,
    ) -> Refusal {
        let Some(wait) = refusal
            .retry_after
            .filter(|_| refusal.reason == reasons::TOO_MANY_REJECTIONS)
        else {
            return refusal;
        };
        let slot = |holder: &QuotaKey| self.delayed.take(holder.clone(), DELAYED.of(holder));
        let (Ok(_slot), Ok(_of_all)) = (slot(caller), caller.group().map(slot).transpose()) else {
            return refusal;
        };
        let Ok(_of_everybody) = self.delayed_of_all.try_acquire() else {
            return refusal;
        };
        let delayed = wait.min(LONGEST_DELAY).min(limit / 2);
        tokio::time::sleep(delayed).await;
        refusal.retry_after(wait.saturating_sub(delayed))
    }

    fn bound(&self, holder: &QuotaKey) -> u32 {
        self.share.of(holder)
    }
}

/// Whether a refusal concerns just one tenant of an agent that serves several. Such a refusal does
/// not count against the agent's quota of rejections, because blocking the agent would also fail
/// its other tenants' requests.
pub(super) fn is_about_tenant(refusal: &Status) -> bool {
    match &*reason_of(refusal) {
        reasons::TENANT_SUSPENDED => true,
        // A token exchange fails with this reason and cause if the subject token belongs to a
        // suspended tenant.
        reasons::SUBJECT_TOKEN_NOT_IN_FORCE => super::cause_of(refusal) == reasons::OWNER_REVOKED,
        _ => false,
    }
}

/// Whether this status code means that the request itself was wrong. Exceeded quotas and outages do
/// not count.
const fn is_callers_fault(code: Code) -> bool {
    matches!(
        code,
        Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::PermissionDenied
            | Code::FailedPrecondition
            | Code::OutOfRange
            | Code::Unimplemented
            | Code::Unauthenticated
    )
}

fn too_many(caller: &QuotaKey, bound: u32, wait: Duration) -> Refusal {
    Refusal::new(
        Code::ResourceExhausted,
        ReasonCode::TOO_MANY_REJECTIONS,
        format!(
            "too many requests from {caller} were refused; this node allows {bound} refusals per \
             second"
        ),
        "fix the cause of the refused requests, and wait for the retry delay in this response",
    )
    .retry_after(wait)
}

#[cfg(test)]
mod tests {
    use super::*;
    use chancery_revocation::{BootTime, Now};
    use futures::FutureExt;
    use parking_lot::Mutex;

    struct ManualClock(Mutex<BootTime>);

    impl Clock for ManualClock {
        fn now(&self) -> Now {
            Now {
                wall: 0,
                boot: *self.0.lock(),
            }
        }
    }

    const SHARE: Quota = Quota {
        principal: 4,
        address: 2,
        unauthenticated: 3,
        shared: 3,
    };

    fn rejections() -> (Arc<ManualClock>, Rejections) {
        let clock = Arc::new(ManualClock(Mutex::default()));
        (clock.clone(), Rejections::new(SHARE, clock))
    }

    fn agent(name: &str) -> QuotaKey {
        QuotaKey::Agent(format!("spiffe://example.org/{name}").parse().unwrap())
    }

    /// Sends ten invalid requests, and returns how many get through before the caller is blocked.
    fn answered(rejections: &Rejections, caller: &QuotaKey) -> usize {
        let send = |_: &usize| {
            let answered = rejections.check(caller).is_ok();
            if answered {
                rejections.count(caller, Code::NotFound);
            }
            answered
        };
        (0..10).filter(send).count()
    }

    #[test]
    fn a_caller_with_too_many_rejections_is_blocked_until_its_retry_delay_passes() {
        let (clock, rejections) = rejections();
        let (flood, other) = (agent("flood"), agent("other"));
        // The fifth is answered too: it exceeds the quota, but is counted only afterwards.
        assert_eq!(answered(&rejections, &flood), 5);
        let refusal = rejections.check(&flood).unwrap_err();
        assert_eq!(refusal.reason, "TOO_MANY_REJECTIONS");
        assert!(refusal.message.contains("agent:spiffe://example.org/flood"));
        assert_eq!(rejections.check(&other), Ok(()), "others are untouched");

        *clock.0.lock() = BootTime::default().plus(refusal.retry_after.unwrap());
        assert_eq!(rejections.check(&flood), Ok(()));
    }

    #[test]
    fn errors_that_are_not_the_callers_fault_are_not_counted() {
        let (_, rejections) = rejections();
        let caller = agent("unlucky");
        for _ in 0..100 {
            for code in [Code::Ok, Code::Unavailable, Code::ResourceExhausted] {
                rejections.count(&caller, code);
            }
        }
        assert_eq!(rejections.check(&caller), Ok(()));
    }

    #[test]
    fn unauthenticated_rejections_are_limited_per_address_and_in_total() {
        let (_, rejections) = rejections();
        let at = |last: u8| QuotaKey::at([192, 0, 2, last].into());
        assert_eq!(answered(&rejections, &at(1)), 3);
        assert_eq!(rejections.check(&at(2)), Ok(()));
        // Three were the quota of all unauthenticated callers; one more rejection blocks all of
        // them.
        assert_eq!(answered(&rejections, &at(2)), 1);
        assert!(rejections.check(&at(3)).is_err());
        assert_eq!(rejections.check(&agent("known")), Ok(()));
    }

    const HOUR: Duration = Duration::from_secs(3600);

    fn rejected(caller: &QuotaKey, wait: Duration) -> Refusal {
        too_many(caller, 4, wait)
    }

    #[tokio::test]
    async fn only_the_refusal_of_a_caller_with_too_many_rejections_is_delayed() {
        let (_, rejections) = rejections();
        let caller = agent("flood");
        let wait = Duration::from_millis(20);
        let answer = rejections.delay(&caller, HOUR, rejected(&caller, wait));
        assert_eq!(answer.await.retry_after, Some(Duration::ZERO));
        // A caller with less time gets the response in time, with the wait that is left.
        let answer = rejections.delay(&caller, wait, rejected(&caller, HOUR));
        assert_eq!(answer.await.retry_after, Some(HOUR - wait / 2));

        let other = Refusal::new(Code::NotFound, ReasonCode::UNKNOWN, "", "").retry_after(HOUR);
        let answer = rejections.delay(&caller, HOUR, other.clone());
        assert_eq!(answer.now_or_never(), Some(other));
    }

    #[tokio::test]
    async fn the_number_of_delayed_answers_is_limited() {
        let (_, rejections) = rejections();
        let (flood, other) = (agent("flood"), agent("other"));
        let delay = |caller| rejections.delay(caller, HOUR, rejected(caller, HOUR));
        let mut delayed: Vec<_> = (0..DELAYED.principal)
            .map(|_| Box::pin(delay(&flood)))
            .collect();
        assert!(delayed.iter_mut().all(|one| one.now_or_never().is_none()));
        let answer = delay(&flood).now_or_never();
        assert_eq!(answer, Some(rejected(&flood, HOUR)));
        assert_eq!(delay(&other).now_or_never(), None, "others have their own");
        drop(delayed);
        assert_eq!(delay(&flood).now_or_never(), None, "their slots are free");
    }
}
