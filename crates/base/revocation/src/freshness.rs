//! The latest read lease, packed into one word that is read and replaced atomically.

use std::time::Duration;

use crate::clock::BootTime;
use crate::memory::Published;

/// A read lease: the view included at `as_of` everything that was committed then, and may be used
/// for less than `bound` after it.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct Freshness {
    /// When the lease was requested, rounded down to a millisecond.
    pub as_of: BootTime,
    /// How long it lasts, rounded down to a millisecond.
    pub bound: Duration,
}

/// The view cannot prove that it is fresh, so it must not be used.
#[derive(Copy, Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the revocation state may be out of date, because there is no valid read lease: use another \
     node, or retry when this node has reached a quorum"
)]
pub struct Stale;

impl Freshness {
    /// The lease's age at `now`, counted from when it was requested.
    ///
    /// # Errors
    ///
    /// [`Stale`] from `as_of + bound` on, and also before `as_of`, because a clock that went back
    /// cannot be trusted.
    #[inline]
    pub fn age(&self, now: BootTime) -> Result<Duration, Stale> {
        let age = now.since(self.as_of).ok_or(Stale)?;
        if age < self.bound {
            Ok(age)
        } else {
            Err(Stale)
        }
    }

    const BOUND_BITS: u32 = 24;
    const MAX_AS_OF_MS: u64 = u64::MAX >> Self::BOUND_BITS;
    const BOUND_MASK: u64 = (1 << Self::BOUND_BITS) - 1;
    /// One less than the field can hold, so that no lease is encoded as [`LatestLease::WITHDRAWN`].
    const MAX_BOUND_MS: u64 = Self::BOUND_MASK - 1;

    /// 40 bits of `as_of` in milliseconds (34 years since boot), then 24 of the bound (four and a
    /// half hours). Rounding and limits only ever make a lease older or shorter. Both are in one
    /// word, because a new `as_of` with the previous bound could last longer than the leader
    /// recorded.
    fn packed(as_of: BootTime, bound: Duration) -> u64 {
        let as_of = (as_of.0 / 1_000_000).min(Self::MAX_AS_OF_MS);
        let bound = u64::try_from(bound.as_millis()).unwrap_or(u64::MAX);
        as_of << Self::BOUND_BITS | bound.min(Self::MAX_BOUND_MS)
    }

    fn unpacked(packed: u64) -> Option<Self> {
        let bound = packed & Self::BOUND_MASK;
        // A bound of 0 means that there is no lease, or none that can be used.
        (bound > 0 && bound <= Self::MAX_BOUND_MS).then(|| Self {
            as_of: BootTime((packed >> Self::BOUND_BITS).saturating_mul(1_000_000)),
            bound: Duration::from_millis(bound),
        })
    }
}

/// The latest lease. Only a lease that was requested later replaces it, in whatever order the
/// answers arrive.
#[derive(Debug)]
pub(crate) struct LatestLease(Published);

impl LatestLease {
    /// The sentinel for a permanently withdrawn lease. No real lease has this value or can replace
    /// it.
    const WITHDRAWN: u64 = u64::MAX;

    pub(crate) fn none() -> Self {
        Self(Published::new(0))
    }

    pub(crate) fn withdraw(&self) {
        // An unconditional atomic update, so that a concurrent renewal cannot overwrite it.
        self.0.raise(Self::WITHDRAWN, |_, _| true);
    }

    pub(crate) fn prove(&self, as_of: BootTime, bound: Duration) {
        self.0
            .raise(Freshness::packed(as_of, bound), |current, new| {
                let requested_at = |packed: u64| packed >> Freshness::BOUND_BITS;
                if current == Self::WITHDRAWN {
                    return false;
                }
                // Of two leases requested in one millisecond the shorter bound is the safe one.
                current == 0
                    || requested_at(new) > requested_at(current)
                    || (requested_at(new) == requested_at(current) && new < current)
            });
    }

    #[inline]
    pub(crate) fn observe(&self) -> Option<Freshness> {
        Freshness::unpacked(self.0.observe())
    }
}

#[cfg(all(test, not(loom)))]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[inline]
    fn at(milliseconds: u64) -> BootTime {
        BootTime(milliseconds * MS)
    }

    #[test]
    fn there_is_no_read_lease_initially() {
        assert_eq!(LatestLease::none().observe(), None);
    }

    #[test]
    fn a_read_lease_expires_exactly_at_its_bound() {
        let latest = LatestLease::none();
        latest.prove(at(100), Duration::from_secs(2));
        let fresh = latest.observe().unwrap();
        assert_eq!(fresh.age(at(100)), Ok(Duration::ZERO));
        assert_eq!(fresh.age(at(2099)), Ok(Duration::from_millis(1999)));
        assert_eq!(fresh.age(at(2100)), Err(Stale));
        assert_eq!(fresh.age(at(99)), Err(Stale), "a clock that went back");
    }

    #[test]
    fn an_earlier_requested_lease_does_not_replace_a_later_one() {
        let latest = LatestLease::none();
        latest.prove(at(200), Duration::from_secs(2));
        latest.prove(at(100), Duration::from_secs(60));
        assert_eq!(latest.observe().unwrap().as_of, at(200));
        assert_eq!(latest.observe().unwrap().bound, Duration::from_secs(2));
    }

    #[test]
    fn a_later_lease_may_have_a_shorter_duration() {
        let latest = LatestLease::none();
        latest.prove(at(100), Duration::from_secs(60));
        latest.prove(at(200), Duration::from_secs(1));
        assert_eq!(latest.observe().unwrap().age(at(1200)), Err(Stale));
        latest.prove(at(200), Duration::from_secs(9));
        assert_eq!(latest.observe().unwrap().bound, Duration::from_secs(1));
    }

    #[test]
    fn rounding_and_clamping_never_extend_a_lease() {
        let latest = LatestLease::none();
        latest.prove(BootTime(5 * MS + 999_999), Duration::from_micros(2_999));
        let fresh = latest.observe().unwrap();
        assert_eq!(
            (fresh.as_of, fresh.bound),
            (at(5), Duration::from_millis(2))
        );

        latest.prove(BootTime(u64::MAX), Duration::MAX);
        let fresh = latest.observe().unwrap();
        assert!(fresh.as_of < BootTime(u64::MAX));
        assert!(fresh.bound < Duration::from_secs(5 * 3600));
        assert_eq!(fresh.age(BootTime(u64::MAX)), Err(Stale));
    }

    #[test]
    fn no_lease_is_accepted_after_withdrawal() {
        let latest = LatestLease::none();
        latest.prove(at(100), Duration::from_secs(2));
        latest.withdraw();
        assert_eq!(latest.observe(), None);
        latest.prove(at(200), Duration::from_secs(2));
        latest.prove(BootTime(u64::MAX), Duration::MAX);
        assert_eq!(
            latest.observe(),
            None,
            "a proof that was under way comes late"
        );
    }

    #[test]
    fn a_lease_shorter_than_a_millisecond_counts_as_no_lease() {
        let latest = LatestLease::none();
        latest.prove(at(100), Duration::from_micros(10));
        assert_eq!(latest.observe(), None);
    }
}
