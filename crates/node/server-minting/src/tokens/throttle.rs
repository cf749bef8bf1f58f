//! Throttles agents. The limit is a number of tokens per five minutes, not a steady rate, so an
//! agent's usual bursts still succeed.

use std::{collections::BTreeMap, time::Duration};

use chancery_authority::Throttle;
use chancery_credential::SpiffeId;
use parking_lot::Mutex;

const WINDOW_S: u64 = 300;

/// Each throttled agent's mint count on this node in the current five-minute window.
#[derive(Debug, Default)]
pub struct Throttles(Mutex<BTreeMap<SpiffeId, (u64, u64)>>);

impl Throttles {
    /// Counts a mint against an agent's throttle, or fails at its limit. `now` is in Unix seconds.
    ///
    /// # Errors
    /// The time until the next one is allowed.
    pub fn take(&self, agent: &SpiffeId, throttle: Throttle, now: u64) -> Result<(), Duration> {
        let window = now / WINDOW_S;
        let mut minted = self.0.lock();
        if !minted.contains_key(agent) {
            minted.retain(|_, (of_window, _)| *of_window == window);
        }
        let (of_window, count) = minted.entry(agent.clone()).or_default();
        if *of_window != window {
            (*of_window, *count) = (window, 0);
        }
        if *count >= throttle.tokens {
            return Err(Duration::from_secs((window + 1) * WINDOW_S - now));
        }
        *count += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_throttle_allowance_resets_every_five_minutes() {
        let (throttles, agent) = (Throttles::default(), "spiffe://a.b/c".parse().unwrap());
        let throttle = Throttle {
            tokens: 2,
            until_ms: 1_000_000,
        };
        let take = |now| throttles.take(&agent, throttle, now);
        assert_eq!([take(300), take(310)], [Ok(()), Ok(())]);
        assert_eq!(take(320), Err(Duration::from_secs(280)));
        assert_eq!(take(600), Ok(()));
    }
}
