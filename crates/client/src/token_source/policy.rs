//! When tokens are renewed, so that many agents do not all do it at once.

use std::time::Duration;

/// Controls when a [`TokenSource`](crate::TokenSource) renews its token. Times are chosen at random
/// within these limits, so that agents whose tokens were revoked together do not all mint at the
/// same moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TokenPolicy {
    /// The earliest time to renew a token, in percent of its lifetime.
    pub refresh_from: u8,
    /// The latest time to renew a token, in percent of its lifetime. It must be between
    /// `refresh_from` and 100.
    ///
    /// If a token is older than this, callers wait up to a second for its renewal instead of using
    /// it at once. They do not wait during the first half of its lifetime.
    pub refresh_to: u8,
    /// The initial backoff after a refusal that may affect many agents. The next mint happens at a
    /// random time within the backoff, which doubles with each further refusal.
    pub first_pause: Duration,
    /// The maximum backoff. After a suspension is lifted, the agent mints again within this time.
    pub longest_pause: Duration,
}

impl Default for TokenPolicy {
    fn default() -> Self {
        Self {
            refresh_from: 35,
            refresh_to: 45,
            first_pause: Duration::from_secs(5),
            longest_pause: Duration::from_secs(60),
        }
    }
}

impl TokenPolicy {
    /// When a token with this lifetime is renewed, counted from when it was minted.
    pub(super) fn refresh_after(&self, lifetime: Duration, entropy: u64) -> Duration {
        let from = u32::from(self.refresh_from.min(100));
        let to = u32::from(self.refresh_to.min(100)).max(from);
        let earliest = lifetime * from / 100;
        earliest + random_part(lifetime * (to - from) / 100, entropy)
    }

    /// The token age after which callers wait for the renewal, instead of getting the cached token
    /// at once.
    pub(super) fn overdue_after(&self, lifetime: Duration) -> Duration {
        lifetime * u32::from(self.refresh_to.max(self.refresh_from).clamp(50, 100)) / 100
    }

    /// A random exponential backoff for this many consecutive failures, counted from 1.
    pub(super) fn pause_after(&self, failures: u32, entropy: u64) -> Duration {
        let doublings = failures.saturating_sub(1).min(16);
        let whole = self.first_pause.saturating_mul(1 << doublings);
        random_part(whole.min(self.longest_pause), entropy)
    }
}

/// A uniformly distributed fraction of `whole`, selected by `entropy`.
fn random_part(whole: Duration, entropy: u64) -> Duration {
    let nanos = (whole.as_nanos() * u128::from(entropy)) >> 64;
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_refresh_time_is_within_the_policys_bounds() {
        let policy = TokenPolicy::default();
        let lifetime = Duration::from_secs(300);
        assert_eq!(policy.refresh_after(lifetime, 0), Duration::from_secs(105));
        let latest = policy.refresh_after(lifetime, u64::MAX);
        assert!(latest < Duration::from_secs(135) && latest > Duration::from_secs(134));
        // Invalid bounds cause neither a panic nor a refresh after expiry.
        let odd = TokenPolicy {
            refresh_from: 255,
            refresh_to: 3,
            ..policy
        };
        assert_eq!(odd.refresh_after(lifetime, u64::MAX), lifetime);
    }

    #[test]
    fn backoff_doubles_up_to_its_maximum() {
        let policy = TokenPolicy::default();
        let longest = |failures| policy.pause_after(failures, u64::MAX).as_secs_f64().ceil();
        assert_eq!([1, 2, 3, 4, 5].map(longest), [5.0, 10.0, 20.0, 40.0, 60.0]);
        assert_eq!(longest(u32::MAX), 60.0);
        assert_eq!(policy.pause_after(3, 0), Duration::ZERO);
    }
}
