//! Rate limits by key: on the mints of an agent that has a limit, and on the rejections of a
//! caller.
//!
//! Each key has a bucket (GCRA) for as many events as it may have in a second, which is full at
//! first and refilled evenly. Each process counts for itself: other nodes have their own
//! buckets, and nothing is written.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash};
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use chancery_revocation::{BootTime, Clock};
use foldhash::quality::RandomState;
use governor::{
    Quota, RateLimiter,
    clock::Clock as GovernorClock,
    middleware::NoOpMiddleware,
    nanos::Nanos,
    state::{InMemoryState, NotKeyed},
};
use parking_lot::Mutex;

const SHARDS: usize = 16;
/// The maximum number of keys of a shard, at about 200 bytes each.
const MAX_KEYS: usize = 1 << 16;
/// The number of keys below which a shard does not look for idle ones.
const FEW_KEYS: usize = 1 << 10;
/// After this much idle time a bucket is full again, whatever its rate, and can be dropped.
const IDLE: Duration = Duration::from_secs(1);
/// The longest time for which a key is penalized for exceeding its rate.
const MAX_DEBT: Duration = Duration::from_secs(2);

/// A bucket for each key that had an event lately.
pub struct Rates<K, C: Clock + Clone> {
    clock: BootClock<C>,
    shards: Box<[Mutex<Shard<K, C>>]>,
    /// Seeded differently from the tables, or the keys of one shard would collide in its table.
    sharding: RandomState,
    max_keys: usize,
    /// When the last penalty of any key ends. After that, [`debt`](Self::debt) takes no lock.
    debts_until: AtomicU64,
}

struct Shard<K, C: Clock + Clone> {
    keys: HashMap<K, KeyState<C>, RandomState>,
    /// The number of keys at which idle ones are dropped.
    clean_up_at: usize,
}

struct KeyState<C: Clock + Clone> {
    rate: NonZeroU32,
    bucket: Bucket<C>,
    last: BootTime,
    /// When the key's penalty for exceeding its rate ends.
    debt_until: BootTime,
}

type Bucket<C> = RateLimiter<NotKeyed, InMemoryState, BootClock<C>, NoOpMiddleware<Nanos>>;

/// A node's CLOCK_BOOTTIME, for buckets.
#[derive(Clone, Debug)]
struct BootClock<C>(C);

impl<C: Clock + Clone> GovernorClock for BootClock<C> {
    type Instant = Nanos;

    fn now(&self) -> Nanos {
        Nanos::from(self.0.now().boot.0)
    }
}

impl<K: Clone + Eq + Hash, C: Clock + Clone> Rates<K, C> {
    pub fn new(clock: C) -> Self {
        Self::with_max_keys(clock, MAX_KEYS)
    }

    fn with_max_keys(clock: C, max_keys: usize) -> Self {
        let shard = || Shard {
            keys: HashMap::default(),
            clean_up_at: FEW_KEYS.min(max_keys),
        };
        Self {
            clock: BootClock(clock),
            shards: (0..SHARDS).map(|_| Mutex::new(shard())).collect(),
            sharding: RandomState::default(),
            max_keys,
            debts_until: AtomicU64::new(0),
        }
    }

    /// Counts an event of `key`, which may have `rate` of them in a second; 0: any number. A
    /// key whose rate has changed starts with a new bucket.
    ///
    /// # Errors
    /// The time until the next event is allowed.
    pub fn take(&self, key: &K, rate: u32) -> Result<(), Duration> {
        let (Some(rate), Some(shard)) = (NonZeroU32::new(rate), self.shard(key)) else {
            return Ok(());
        };
        let mut shard = shard.lock();
        let now = self.clock.0.now().boot;
        if !shard.keys.contains_key(key) {
            shard.make_room(now, self.max_keys)?;
        }
        let fresh = || KeyState {
            rate,
            bucket: RateLimiter::direct_with_clock(Quota::per_second(rate), self.clock.clone()),
            last: now,
            debt_until: now,
        };
        let state = shard.keys.entry(key.clone()).or_insert_with(fresh);
        if state.rate != rate {
            *state = fresh();
        }
        match state.bucket.check() {
            Ok(()) => {
                state.last = now;
                Ok(())
            }
            Err(until) => {
                let each = Duration::from_secs(1) / rate.get();
                let debt_end = state.debt_until.max(now).plus(each);
                state.debt_until = debt_end.min(now.plus(MAX_DEBT));
                (self.debts_until).fetch_max(state.debt_until.0, Ordering::Relaxed);
                Err(until.wait_time_from(Nanos::from(now.0)))
            }
        }
    }

    /// The remaining penalty time of `key`, if any. Each event beyond its rate adds to it. This
    /// limits events that can be counted only after they happen.
    pub(crate) fn debt(&self, key: &K) -> Option<Duration> {
        let until = BootTime(self.debts_until.load(Ordering::Relaxed));
        let now = (until.0 != 0).then(|| self.clock.0.now().boot);
        let now = now.filter(|now| *now < until)?;
        let shard = self.shard(key)?.lock();
        let left = shard.keys.get(key)?.debt_until.since(now)?;
        (left > Duration::ZERO).then_some(left)
    }

    fn shard(&self, key: &K) -> Option<&Mutex<Shard<K, C>>> {
        let index = self.sharding.hash_one(key) % SHARDS as u64;
        self.shards.get(usize::try_from(index).unwrap_or(0))
    }
}

impl<K: Eq + Hash, C: Clock + Clone> Shard<K, C> {
    /// Drops idle keys when there are many. A key that would be refused is not idle, so it is
    /// never dropped. A new key is only refused for lack of space when more keys than fit come
    /// within one second.
    fn make_room(&mut self, now: BootTime, max_keys: usize) -> Result<(), Duration> {
        if self.keys.len() < self.clean_up_at {
            return Ok(());
        }
        let busy = |state: &KeyState<C>| now < state.last.plus(IDLE).max(state.debt_until);
        self.keys.retain(|_, state| busy(state));
        let left = self.keys.len();
        self.clean_up_at = left.saturating_mul(2).max(FEW_KEYS).min(max_keys);
        if left >= max_keys { Err(IDLE) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    };

    use super::*;
    use chancery_credential::SpiffeId;
    use chancery_revocation::Now;

    /// A clock that the test moves.
    #[derive(Clone, Default)]
    struct ManualClock(Arc<AtomicU64>);

    impl ManualClock {
        fn pass(&self, duration: Duration) {
            let nanos = u64::try_from(duration.as_nanos()).unwrap();
            self.0.fetch_add(nanos, Ordering::Relaxed);
        }
    }

    impl Clock for ManualClock {
        fn now(&self) -> Now {
            Now {
                wall: 0,
                boot: BootTime(self.0.load(Ordering::Relaxed)),
            }
        }
    }

    fn agent(number: usize) -> SpiffeId {
        format!("spiffe://example.org/{number}").parse().unwrap()
    }

    fn limits(max_keys: usize) -> (ManualClock, Rates<SpiffeId, ManualClock>) {
        let clock = ManualClock::default();
        (clock.clone(), Rates::with_max_keys(clock, max_keys))
    }

    /// How many of `asked` mints an agent gets now.
    fn taken(
        limits: &Rates<SpiffeId, ManualClock>,
        agent: &SpiffeId,
        rate: u32,
        asked: usize,
    ) -> usize {
        (0..asked)
            .filter(|_| limits.take(agent, rate).is_ok())
            .count()
    }

    #[test]
    fn a_key_gets_a_one_second_burst_and_then_its_steady_rate() {
        let (clock, limits) = limits(MAX_KEYS);
        let (busy, other) = (agent(1), agent(2));
        assert_eq!(taken(&limits, &busy, 10, 100), 10);
        assert_eq!(taken(&limits, &other, 10, 100), 10, "counted by itself");
        let wait = limits.take(&busy, 10).unwrap_err();
        assert!(wait <= Duration::from_millis(100), "{wait:?}");
        clock.pass(wait);
        assert_eq!(taken(&limits, &busy, 10, 100), 1, "as it was told");
        clock.pass(Duration::from_millis(500));
        assert_eq!(taken(&limits, &busy, 10, 100), 5);
        clock.pass(Duration::from_secs(3600));
        assert_eq!(taken(&limits, &busy, 10, 100), 10, "it saves up no more");
    }

    #[test]
    fn each_event_beyond_the_rate_adds_to_the_debt() {
        let (clock, limits) = limits(MAX_KEYS);
        let agent = agent(1);
        assert_eq!(taken(&limits, &agent, 10, 10), 10);
        assert_eq!(limits.debt(&agent), None);
        assert_eq!(taken(&limits, &agent, 10, 5), 0);
        assert_eq!(limits.debt(&agent), Some(Duration::from_millis(500)));
        clock.pass(Duration::from_millis(500));
        assert_eq!(limits.debt(&agent), None);
        assert_eq!(taken(&limits, &agent, 10, 1000), 5);
        assert_eq!(limits.debt(&agent), Some(MAX_DEBT));
    }

    #[test]
    fn a_changed_rate_applies_immediately_and_zero_is_unlimited() {
        let (_, limits) = limits(MAX_KEYS);
        let agent = agent(1);
        assert_eq!(taken(&limits, &agent, 5, 100), 5);
        assert_eq!(taken(&limits, &agent, 0, 100), 100);
        assert_eq!(taken(&limits, &agent, 7, 100), 7);
        assert_eq!(taken(&limits, &agent, u32::MAX, 100), 100);
    }

    #[test]
    fn idle_keys_are_dropped_and_others_are_not() {
        let (clock, limits) = limits(4);
        let key_count = || {
            let shards = limits.shards.iter();
            shards.map(|shard| shard.lock().keys.len()).sum::<usize>()
        };
        let crowd: Vec<_> = (0..1000).map(agent).collect();
        let admitted = crowd.iter().filter(|one| limits.take(one, 1).is_ok());
        assert_eq!(admitted.count(), 4 * SHARDS, "as many as there is room for");
        assert_eq!(key_count(), 4 * SHARDS);
        let again = crowd.iter().filter(|one| limits.take(one, 1).is_ok());
        assert_eq!(again.count(), 0, "nobody was forgotten for another's sake");
        clock.pass(IDLE);
        let later = (1000..2000).map(agent);
        let later = later.filter(|one| limits.take(one, 1).is_ok());
        assert_eq!(later.count(), 4 * SHARDS);
        assert_eq!(key_count(), 4 * SHARDS);
    }
}
