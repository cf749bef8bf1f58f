//! Decides when to renew a token, from the time and from earlier refusals. It does no I/O: the
//! clock and the randomness are arguments.

use std::{sync::Arc, time::Duration};

use chancery_wire::reasons::{self, Class};

use super::policy::TokenPolicy;
use crate::{client::Minted, error::Refusal};

/// The time since the source was made, by a clock that does not go back.
pub(super) type Elapsed = Duration;

const MIN_LIFETIME: Duration = Duration::from_secs(1);
/// Token timestamps are rounded down to seconds, so a token can expire up to this much early.
const ROUNDED: Duration = Duration::from_secs(1);

/// What to do for a task that needs a token now.
#[derive(Debug)]
pub(super) enum Next {
    /// Return this token.
    Use(Arc<Minted>),
    /// Return this token, and mint another in the background.
    Refresh(Arc<Minted>),
    /// Wait briefly for a new token, because this one has less than half of its lifetime left.
    Replace(Arc<Minted>),
    /// Mint a token.
    Mint,
    /// Wait until then, and ask again.
    Wait(Elapsed),
    /// Return this refusal, which the cluster gave recently.
    Refuse(Refusal),
}

/// A token source's current token and backoff state, which decide when it mints next.
pub(super) struct Schedule {
    policy: TokenPolicy,
    current: Option<CurrentToken>,
    pause: Option<Pause>,
    /// Refusals and failed renewals in a row.
    failures: u32,
    /// When a verifier last refused a token. A token that was requested earlier may be from before
    /// the revocation too.
    refused_at: Option<Elapsed>,
    /// The maximum time for which a refusal due to a suspension is cached before the cluster is
    /// asked again.
    pub(super) longest_refusal: Duration,
}

struct CurrentToken {
    token: Arc<Minted>,
    since: Elapsed,
    refresh_at: Elapsed,
    overdue_at: Elapsed,
    ends_at: Elapsed,
}

/// No token is minted before `until`.
struct Pause {
    until: Elapsed,
    reason: PauseReason,
}

enum PauseReason {
    /// A verifier refused the last token.
    TokenRefused,
    /// The cluster mints nothing for this agent until it is resumed.
    Suspended(Refusal),
    /// A renewal failed. A task without a valid token does not wait because of that.
    NotRefreshed,
}

impl Schedule {
    pub(super) fn new(policy: TokenPolicy) -> Self {
        Self {
            policy,
            current: None,
            pause: None,
            failures: 0,
            refused_at: None,
            longest_refusal: Duration::MAX,
        }
    }

    pub(super) fn next(&self, now: Elapsed) -> Next {
        let current = self
            .current
            .as_ref()
            .filter(|current| now < current.ends_at);
        let pause = self.pause.as_ref().filter(|pause| now < pause.until);
        match (current, pause) {
            (Some(current), Some(_)) => Next::Use(current.token.clone()),
            (Some(current), None) if now < current.refresh_at => Next::Use(current.token.clone()),
            (Some(current), None) if now < current.overdue_at => {
                Next::Refresh(current.token.clone())
            }
            (Some(current), None) => Next::Replace(current.token.clone()),
            (None, None) => Next::Mint,
            (None, Some(pause)) => match &pause.reason {
                PauseReason::TokenRefused => Next::Wait(pause.until),
                PauseReason::Suspended(refusal) => Next::Refuse(refusal.clone()),
                PauseReason::NotRefreshed => Next::Mint,
            },
        }
    }

    /// Stores a token that was requested at `now`, and schedules its renewal. Ignores a token that
    /// was requested before a verifier's last refusal.
    pub(super) fn minted(&mut self, token: Arc<Minted>, now: Elapsed, entropy: u64) {
        if self.refused_at.is_some_and(|refused| now < refused) {
            return;
        }
        // A new token is used for at least this long, whatever lifetime it states, before another
        // is minted.
        let lifetime = token.lasts.saturating_sub(ROUNDED).max(MIN_LIFETIME);
        if self.current.is_some() {
            // The previous token was never refused, so reset the backoff.
            self.failures = 0;
        }
        self.pause = None;
        self.current = Some(CurrentToken {
            token,
            since: now,
            refresh_at: now + self.policy.refresh_after(lifetime, entropy),
            overdue_at: now + self.policy.overdue_after(lifetime),
            ends_at: now + lifetime,
        });
    }

    /// Discards the current token and backs off, because a verifier refused it. Does nothing if
    /// `token_id` is not the current token's.
    pub(super) fn token_refused(&mut self, token_id: &str, now: Elapsed, entropy: u64) {
        let Some(current) = self
            .current
            .take_if(|current| current.token.token_id == token_id)
        else {
            return;
        };
        if now.saturating_sub(current.since) >= self.policy.longest_pause {
            self.failures = 0;
        }
        self.failures = self.failures.saturating_add(1);
        self.refused_at = Some(now);
        self.pause(PauseReason::TokenRefused, now, entropy);
    }

    /// Backs off after the cluster refused a mint. A suspension also discards the current token,
    /// which is revoked, and caches the refusal.
    pub(super) fn mint_refused(&mut self, refusal: &Refusal, now: Elapsed, entropy: u64) {
        if reasons::class_of(&refusal.reason) == Some(Class::Suspended) {
            self.current = None;
            self.failures = self.failures.saturating_add(1);
            self.pause(PauseReason::Suspended(refusal.clone()), now, entropy);
        } else {
            self.mint_failed(now, entropy);
        }
    }

    /// Delays the next renewal after a mint failed for a reason other than a suspension.
    pub(super) fn mint_failed(&mut self, now: Elapsed, entropy: u64) {
        if self.current.is_some() {
            self.failures = self.failures.saturating_add(1);
            self.pause(PauseReason::NotRefreshed, now, entropy);
        }
    }

    fn pause(&mut self, reason: PauseReason, now: Elapsed, entropy: u64) {
        let pause = self.policy.pause_after(self.failures, entropy);
        let until = now
            + match reason {
                PauseReason::Suspended(_) => pause.min(self.longest_refusal),
                _ => pause,
            };
        self.pause = Some(Pause { until, reason });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIFETIME: Duration = Duration::from_secs(300);
    /// The interval at which a simulated agent checks whether its backoff has ended.
    const STEP: Duration = Duration::from_millis(100);

    fn seconds(seconds: u64) -> Elapsed {
        Duration::from_secs(seconds)
    }

    fn token(id: &str) -> Arc<Minted> {
        Arc::new(Minted {
            token: String::new(),
            expires_at: 0,
            lasts: LIFETIME,
            token_id: id.to_owned(),
            consistency_token: String::new(),
            settling: false,
        })
    }

    fn suspended() -> Refusal {
        Refusal {
            code: tonic::Code::PermissionDenied,
            reason: "AGENT_SUSPENDED".to_owned(),
            cause: String::new(),
            message: "suspended".to_owned(),
            remedy: "wait".to_owned(),
            retry_after: None,
        }
    }

    fn described(next: &Next) -> String {
        match next {
            Next::Use(token) => format!("use {}", token.token_id),
            Next::Refresh(token) => format!("refresh {}", token.token_id),
            Next::Replace(token) => format!("replace {}", token.token_id),
            Next::Mint => "mint".to_owned(),
            Next::Wait(until) => format!("wait until {}", until.as_secs()),
            Next::Refuse(refusal) => format!("refuse {}", refusal.reason),
        }
    }

    fn at(schedule: &Schedule, second: u64) -> String {
        described(&schedule.next(seconds(second)))
    }

    #[test]
    fn a_token_is_cached_then_refreshed_and_never_returned_after_expiry() {
        let mut schedule = Schedule::new(TokenPolicy::default());
        assert_eq!(at(&schedule, 0), "mint");
        schedule.minted(token("a"), seconds(0), 0);
        assert_eq!(at(&schedule, 104), "use a");
        assert_eq!(at(&schedule, 105), "refresh a");
        assert_eq!(at(&schedule, 149), "refresh a");
        assert_eq!(at(&schedule, 150), "replace a");
        assert_eq!(at(&schedule, 298), "replace a");
        assert_eq!(at(&schedule, 299), "mint", "it may have ended by now");
        schedule.minted(token("b"), seconds(200), 0);
        assert_eq!(at(&schedule, 300), "use b");
    }

    #[test]
    fn failed_refreshes_back_off_while_the_token_is_valid() {
        let mut schedule = Schedule::new(TokenPolicy::default());
        schedule.minted(token("a"), seconds(0), 0);
        schedule.mint_failed(seconds(150), u64::MAX);
        assert_eq!(at(&schedule, 154), "use a");
        assert_eq!(at(&schedule, 155), "replace a");
        schedule.mint_failed(seconds(299), u64::MAX);
        assert_eq!(at(&schedule, 300), "mint", "there is nothing to lose");
        schedule.mint_failed(seconds(300), u64::MAX);
        assert_eq!(at(&schedule, 300), "mint");
    }

    #[test]
    fn a_token_refused_by_a_verifier_is_not_returned_again() {
        let mut schedule = Schedule::new(TokenPolicy::default());
        schedule.minted(token("a"), seconds(0), 0);
        schedule.token_refused("another", seconds(1), u64::MAX);
        assert_eq!(at(&schedule, 1), "use a");
        schedule.token_refused("a", seconds(10), u64::MAX);
        assert_eq!(at(&schedule, 10), "wait until 14");
        assert_eq!(at(&schedule, 15), "mint");
        schedule.minted(token("b"), seconds(15), 0);
        // Refused again at once: the pause doubles until a token has lasted for a while.
        schedule.token_refused("b", seconds(16), u64::MAX);
        assert_eq!(at(&schedule, 16), "wait until 25");
        schedule.minted(token("c"), seconds(26), 0);
        schedule.token_refused("c", seconds(90), u64::MAX);
        assert_eq!(at(&schedule, 90), "wait until 94");
    }

    #[test]
    fn a_suspension_refusal_is_cached_and_rechecked_with_backoff() {
        let mut schedule = Schedule::new(TokenPolicy::default());
        schedule.minted(token("a"), seconds(0), 0);
        schedule.mint_refused(&suspended(), seconds(150), u64::MAX);
        assert_eq!(at(&schedule, 150), "refuse AGENT_SUSPENDED");
        assert_eq!(at(&schedule, 154), "refuse AGENT_SUSPENDED");
        assert_eq!(at(&schedule, 155), "mint", "it may have been resumed");
        schedule.mint_refused(&suspended(), seconds(155), u64::MAX);
        assert_eq!(at(&schedule, 164), "refuse AGENT_SUSPENDED");
        assert_eq!(at(&schedule, 165), "mint");
        // Any other refusal is not remembered: each call asks again.
        let other = Refusal {
            reason: "SCOPE_NOT_GRANTED".to_owned(),
            ..suspended()
        };
        schedule.mint_refused(&other, seconds(165), u64::MAX);
        assert_eq!(at(&schedule, 165), "mint");
    }

    #[test]
    fn a_suspended_persons_token_is_discarded_and_minting_is_retried_after_a_delay() {
        let mut schedule = Schedule::new(TokenPolicy::default());
        schedule.longest_refusal = seconds(1);
        schedule.minted(token("a"), seconds(0), 0);
        let refusal = Refusal {
            reason: "PERSON_SUSPENDED".to_owned(),
            ..suspended()
        };
        schedule.mint_refused(&refusal, seconds(150), u64::MAX);
        assert_eq!(at(&schedule, 150), "refuse PERSON_SUSPENDED");
        assert_eq!(at(&schedule, 151), "mint");
    }

    /// The next number from the deterministic generator `SplitMix64`.
    fn draw(state: &mut u64) -> u64 {
        *state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = *state;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    /// Simulates 10,000 agents that always need a token, suspended at time 0 and resumed at
    /// `resumed`. Returns the times of all refused mints, and of each agent's first mint after the
    /// resume.
    fn times_asked(resumed: Elapsed) -> (Vec<Elapsed>, Vec<Elapsed>) {
        let (mut in_vain, mut back) = (Vec::new(), Vec::new());
        let mut entropy = 7;
        for _ in 0..10_000 {
            let mut schedule = Schedule::new(TokenPolicy::default());
            let mut now = Duration::ZERO;
            schedule.mint_refused(&suspended(), now, draw(&mut entropy));
            loop {
                // The time passes until the agent may ask again.
                while !matches!(schedule.next(now), Next::Mint) {
                    now += STEP;
                }
                if now >= resumed {
                    back.push(now);
                    break;
                }
                schedule.mint_refused(&suspended(), now, draw(&mut entropy));
                in_vain.push(now);
            }
        }
        (in_vain, back)
    }

    fn most_in_a_second(moments: &[Elapsed]) -> usize {
        let mut counts = std::collections::BTreeMap::new();
        for moment in moments {
            *counts.entry(moment.as_secs()).or_insert(0) += 1;
        }
        counts.into_values().max().unwrap_or(0)
    }

    #[test]
    fn mints_after_a_mass_suspension_are_spread_over_time() {
        let longest = TokenPolicy::default().longest_pause + STEP;
        for resumed in [1, 7, 45].map(seconds) {
            let (in_vain, back) = times_asked(resumed);
            assert_eq!(back.len(), 10_000);
            let most = most_in_a_second(&back);
            assert!(
                most <= 3_500,
                "{most} came back at once, resumed at {resumed:?}"
            );
            let most = most_in_a_second(&in_vain);
            assert!(most <= 3_500, "{most} asked at once before {resumed:?}");
            let late = back
                .iter()
                .max()
                .is_some_and(|last| *last > resumed + longest);
            assert!(!late, "none stays away for longer than the bound");
        }
    }
}
