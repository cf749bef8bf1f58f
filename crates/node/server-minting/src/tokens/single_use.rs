//! The single-use tokens that this process minted. It stores the tokens that are *not* used yet, so
//! a restarted or different process refuses them all.

use std::{
    collections::{BTreeSet, HashMap},
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use chancery_credential::TokenId;
use chancery_revocation::{BootTime, Clock};
use foldhash::quality::RandomState;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The maximum number of tracked tokens: about 100 MB, or 30 seconds at 28,000 mints a second.
const CAPACITY: usize = 1 << 20;
/// Tokens are spread over this many tables, each with a lock of its own.
const SHARDS: usize = 64;
/// During shutdown, how often to check whether the remaining tokens have expired.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The minting process's verdict on an attempt to redeem a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Redeemed {
    /// This attempt redeemed the token.
    Accepted,
    /// A different attempt has already redeemed the token.
    Used,
    /// The token has expired, or another process minted it. A restart invalidates single-use
    /// tokens.
    Void,
}

/// Tracks single-use tokens until they expire.
#[derive(Debug)]
pub struct SingleUse<C> {
    shards: Box<[Mutex<Shard>]>,
    /// The number of tracked tokens that are not redeemed yet.
    open: AtomicUsize,
    /// Wakes [`settled`](Self::settled) when no unredeemed token remains.
    used_up: Notify,
    clock: C,
}

#[derive(Debug, Default)]
struct Shard {
    tokens: HashMap<TokenId, Entry, RandomState>,
    /// The tokens in order of expiry.
    ends: BTreeSet<(BootTime, TokenId)>,
}

#[derive(Debug)]
struct Entry {
    ends: BootTime,
    /// The attempt that used the token.
    used_by: Option<[u8; 32]>,
}

impl<C: Clock> SingleUse<C> {
    pub fn new(clock: C) -> Self {
        Self {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            open: AtomicUsize::new(0),
            used_up: Notify::new(),
            clock,
        }
    }

    /// Tracks a new token for its lifetime `lasts`. Returns false if the table is full.
    pub fn add(&self, token: TokenId, lasts: Duration) -> bool {
        let now = self.clock.now().boot;
        let Some(shard) = self.shard(&token) else {
            return false;
        };
        let mut shard = shard.lock();
        self.expire(&mut shard, now);
        if shard.tokens.len() >= CAPACITY / SHARDS {
            return false;
        }
        let ends = now.plus(lasts);
        shard.ends.insert((ends, token));
        let used_by = None;
        shard.tokens.insert(token, Entry { ends, used_by });
        self.open.fetch_add(1, Ordering::AcqRel);
        true
    }

    /// Waits until every single-use token of this process is redeemed or has expired.
    pub async fn settled(&self) {
        loop {
            let used_up = self.used_up.notified();
            let now = self.clock.now().boot;
            for shard in &self.shards {
                self.expire(&mut shard.lock(), now);
            }
            if self.open.load(Ordering::Acquire) == 0 {
                return;
            }
            drop(tokio::time::timeout(RECHECK_INTERVAL, used_up).await);
        }
    }

    /// The shard that holds a token, chosen by the last (random) byte of its ID.
    fn shard(&self, token: &TokenId) -> Option<&Mutex<Shard>> {
        let [.., last] = *token.as_bytes();
        self.shards.get(usize::from(last) % SHARDS)
    }

    /// Forgets what has expired.
    fn expire(&self, shard: &mut Shard, now: BootTime) {
        while let Some(first) = shard.ends.first().filter(|(ends, _)| *ends <= now).copied() {
            shard.ends.remove(&first);
            let forgotten = shard.tokens.remove(&first.1);
            if forgotten.is_some_and(|entry| entry.used_by.is_none()) {
                self.close_one();
            }
        }
    }

    fn close_one(&self) {
        if self.open.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.used_up.notify_waiters();
        }
    }

    /// Uses a token of this process. `attempt` is the same when a service asks again because the
    /// response was lost, and different for every other use.
    pub(super) fn redeem(&self, token: &TokenId, attempt: [u8; 32]) -> Redeemed {
        let now = self.clock.now().boot;
        let Some(shard) = self.shard(token) else {
            return Redeemed::Void;
        };
        let mut shard = shard.lock();
        let entry = shard.tokens.get_mut(token).filter(|entry| now < entry.ends);
        match entry {
            None => Redeemed::Void,
            Some(entry) => match entry.used_by {
                Some(first_attempt) if first_attempt == attempt => Redeemed::Accepted,
                Some(_) => Redeemed::Used,
                None => {
                    entry.used_by = Some(attempt);
                    self.close_one();
                    Redeemed::Accepted
                }
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use chancery_credential::SigningKeyNumber;
    use chancery_revocation::Now;

    use super::*;

    const LASTS: Duration = Duration::from_secs(10);

    #[derive(Default)]
    struct Seconds(AtomicU64);

    impl Clock for Seconds {
        fn now(&self) -> Now {
            let seconds = self.0.load(Ordering::Relaxed);
            Now {
                wall: seconds,
                boot: BootTime(seconds * 1_000_000_000),
            }
        }
    }

    fn token(number: u8) -> TokenId {
        TokenId::new(SigningKeyNumber(1), [number; 12])
    }

    #[test]
    fn a_token_is_redeemed_once_and_a_retry_is_idempotent() {
        let tokens = SingleUse::new(Seconds::default());
        assert!(tokens.add(token(1), LASTS));
        assert_eq!(tokens.redeem(&token(1), [1; 32]), Redeemed::Accepted);
        assert_eq!(tokens.redeem(&token(1), [1; 32]), Redeemed::Accepted);
        assert_eq!(tokens.redeem(&token(1), [2; 32]), Redeemed::Used);
        // Another process minted it, or this one forgot it.
        assert_eq!(tokens.redeem(&token(2), [1; 32]), Redeemed::Void);
    }

    #[test]
    fn an_expired_token_is_rejected_and_its_entry_is_freed() {
        let tokens = SingleUse::new(Seconds::default());
        for number in 0..100 {
            assert!(tokens.add(token(number), LASTS));
        }
        tokens.clock.0.store(10, Ordering::Relaxed);
        assert_eq!(tokens.redeem(&token(1), [1; 32]), Redeemed::Void);
        for shard in &tokens.shards {
            tokens.expire(&mut shard.lock(), tokens.clock.now().boot);
            assert!(shard.lock().tokens.is_empty() && shard.lock().ends.is_empty());
        }
        assert_eq!(tokens.open.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn the_number_of_single_use_tokens_is_limited() {
        let tokens = SingleUse::new(Seconds::default());
        let same_shard = |number: u32| {
            let [a, b, c, d] = number.to_be_bytes();
            TokenId::new(SigningKeyNumber(1), [a, b, c, d, 0, 0, 0, 0, 0, 0, 0, 0])
        };
        let most = u32::try_from(CAPACITY / SHARDS).unwrap();
        assert!((0..most).all(|number| tokens.add(same_shard(number), LASTS)));
        assert!(!tokens.add(same_shard(most), LASTS));
    }

    #[tokio::test]
    async fn shutdown_waits_until_the_last_token_is_redeemed() {
        let tokens = SingleUse::new(Seconds::default());
        tokens.settled().await;
        tokens.add(token(1), LASTS);
        let settled = tokens.settled();
        tokio::pin!(settled);
        let waits = futures::poll!(&mut settled);
        assert!(waits.is_pending());
        assert_eq!(tokens.redeem(&token(1), [1; 32]), Redeemed::Accepted);
        settled.await;
    }

    #[tokio::test]
    async fn shutdown_waits_until_the_longest_lived_token_expires() {
        let tokens = SingleUse::new(Seconds::default());
        // Both tokens are in the same shard.
        tokens.add(token(1), 3 * LASTS);
        tokens.add(token(65), LASTS);
        tokens.clock.0.store(11, Ordering::Relaxed);
        let settled = tokens.settled();
        tokio::pin!(settled);
        let waiting = tokio::time::timeout(2 * RECHECK_INTERVAL, &mut settled).await;
        assert!(waiting.is_err(), "the first token can still be used");
        tokens.clock.0.store(30, Ordering::Relaxed);
        settled.await;
    }
}
