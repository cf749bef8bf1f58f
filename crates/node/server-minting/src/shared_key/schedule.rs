//! When shared keys are registered as standbys, released (start to sign) and retired. All times are
//! measured by the timestamps in the Raft log.
//!
//! ```text
//! hour     0          5          8          13         16
//! key 1    signs ──────────────► retired
//! key 2    standby ────────────► signs ──────────────► retired
//! key 3               standby ───────────────────────► signs
//! key 4                                     standby ───────►
//! ```

use std::time::Duration;

use chancery_authority::{
    MAX_SHARED_KEY_REVOKED_TOKENS, MAX_STANDBYS, PERSISTENT_KEY_LIFETIME_MS, SigningKeyRecord,
    SigningKeyStatus, State,
};
use chancery_credential::SigningKeyNumber;

const HOUR: Duration = Duration::from_secs(3_600);
/// The longest time for which a key signs. The key is then replaced even if verifiers have not had
/// time to cache a standby. This happens only if the voters repeatedly restart together, and lose
/// their standbys each time.
const LONGEST_USE: Duration = Duration::from_millis(PERSISTENT_KEY_LIFETIME_MS);

/// The periods of the shared key's rotation.
#[derive(Clone, Copy, Debug)]
pub struct KeySchedule {
    /// How long each key signs.
    pub period: Duration,
    /// How long a standby key must have been in the published JWKS before every verifier's cache is
    /// assumed to contain it.
    pub lead: Duration,
    /// How long the previous key stays active after its successor starts to sign, so that nodes
    /// have time to fetch the successor.
    pub overlap: Duration,
}

impl Default for KeySchedule {
    fn default() -> Self {
        Self {
            period: 8 * HOUR,
            // AWS API Gateway, the slowest known verifier, caches a JWKS for two hours.
            lead: 3 * HOUR,
            overlap: Duration::from_secs(60),
        }
    }
}

/// A command about the shared keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Register a new standby.
    Register,
    Release(SigningKeyNumber),
    /// Retire a key that a newer one has replaced.
    Retire(SigningKeyNumber),
    /// Retire a key that no node holds.
    RetireLost(SigningKeyNumber),
}

/// The active ES256 keys, as the schedule sees them.
#[derive(Clone, Debug, Default)]
struct Keys {
    /// The standbys, oldest first, with the time since their registration.
    standbys: Vec<(SigningKeyNumber, Duration)>,
    /// How long the current shared key has been signing. `None` if no active shared key has started
    /// to sign.
    signing_for: Option<Duration>,
    /// Whether the current key is replaced early. It is if it has used more than half of
    /// `MAX_SHARED_KEY_REVOKED_TOKENS`, or if the disk of a removed node may have it.
    ends_early: bool,
    /// An older shared key, or a node's persistent key, that is still active.
    replaced: Option<SigningKeyNumber>,
}

impl Keys {
    fn read(state: &State) -> Self {
        let age = |since_ms| Duration::from_millis(state.log_time_ms().saturating_sub(since_ms));
        let standby = |key: &SigningKeyRecord| {
            let registered_ms = key.shared.as_ref()?.registered_ms;
            key.is_standby().then(|| (key.number, age(registered_ms)))
        };
        let released = state.shared_keys().filter(|key| !key.is_standby());
        let signing = released.last();
        let is_replaced = |key: &SigningKeyRecord| {
            let signs = key.is_persistent() && !key.is_standby();
            let is_newest = signing.is_some_and(|signing| signing.number == key.number);
            signs && !is_newest && key.status == SigningKeyStatus::Open
        };
        let replaced = state.signing_keys().find(|key| is_replaced(key));
        Self {
            standbys: state.shared_keys().filter_map(|key| standby(key)).collect(),
            signing_for: signing.and_then(|key| Some(age(key.release()?.log_time_ms))),
            ends_early: signing.is_some_and(|key| {
                state.revoked_tokens(key.number) > MAX_SHARED_KEY_REVOKED_TOKENS / 2
                    || (state.permanent_nodes()).any(|node| node.removed_at > Some(key.opened_at))
            }),
            replaced: replaced.map(|key| key.number),
        }
    }
}

impl KeySchedule {
    /// The command that is due in `state`, if any.
    pub(super) fn due(&self, state: &State) -> Option<Action> {
        self.next(&Keys::read(state))
    }

    fn next(&self, keys: &Keys) -> Option<Action> {
        let Some(((oldest, _), younger)) = keys.standbys.split_first() else {
            return Some(Action::Register);
        };
        let must_release = keys.signing_for.is_none_or(|time| time >= LONGEST_USE);
        // Keep a spare key that verifiers have cached, for an emergency rotation. So unless
        // `must_release` is set, start signing with the oldest standby only once another standby
        // has been in the JWKS for `lead`.
        if must_release || younger.iter().any(|(_, age)| *age >= self.lead) {
            return Some(Action::Release(*oldest));
        }
        let release_is_near = (keys.signing_for)
            .is_none_or(|time| time + self.lead >= self.period || keys.ends_early);
        if release_is_near && keys.standbys.len() < MAX_STANDBYS {
            return Some(Action::Register);
        }
        let overlap_has_ended = keys.signing_for >= Some(self.overlap);
        (keys.replaced.filter(|_| overlap_has_ended)).map(Action::Retire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Applies the default schedule to a model of the cluster's keys, minute by minute.
    #[derive(Default)]
    struct Model {
        keys: Keys,
        minute: u32,
        registered: u32,
        signing: Option<SigningKeyNumber>,
        /// For each key that started to sign: the minute at which it started, and how long it had
        /// been published by then.
        releases: Vec<(u32, Duration)>,
    }

    impl Model {
        fn run(&mut self, minutes: u32) {
            for _ in 0..minutes {
                while let Some(action) = KeySchedule::default().next(&self.keys) {
                    self.apply(action);
                }
                self.minute += 1;
                self.keys.signing_for = self.keys.signing_for.map(|time| time + MINUTE);
                for (_, age) in &mut self.keys.standbys {
                    *age += MINUTE;
                }
            }
        }

        fn apply(&mut self, action: Action) {
            match action {
                Action::Register => {
                    self.registered += 1;
                    let key = (SigningKeyNumber(self.registered), Duration::ZERO);
                    self.keys.standbys.push(key);
                    assert!(self.keys.standbys.len() <= MAX_STANDBYS);
                }
                Action::Release(key) => {
                    let (oldest, age) = self.keys.standbys.remove(0);
                    assert_eq!(key, oldest);
                    self.releases.push((self.minute, age));
                    self.keys.replaced = self.signing.replace(key);
                    self.keys.signing_for = Some(Duration::ZERO);
                    self.keys.ends_early = false;
                }
                Action::Retire(_) | Action::RetireLost(_) => {
                    assert_eq!(self.keys.signing_for, Some(MINUTE));
                    self.keys.replaced = None;
                }
            }
        }

        fn hours_of_releases(&self) -> Vec<u32> {
            self.releases
                .iter()
                .map(|(minute, _)| minute / 60)
                .collect()
        }
    }

    #[test]
    fn a_new_clusters_first_key_signs_at_once_and_later_keys_are_published_8_hours_ahead() {
        let mut model = Model::default();
        model.run(33 * 60);
        assert_eq!(model.hours_of_releases(), [0, 8, 16, 24, 32]);
        assert!(model.releases[1..].iter().all(|(_, age)| *age >= 8 * HOUR));
        assert_eq!(model.keys.replaced, None);
    }

    #[test]
    fn after_three_hours_one_standby_is_always_old_enough_to_be_in_jwks_caches() {
        let mut model = Model::default();
        model.run(3 * 60);
        for _ in 0..48 * 60 {
            assert!(model.keys.standbys[0].1 >= 3 * HOUR, "{}", model.minute);
            model.run(1);
        }
    }

    #[test]
    fn a_standby_signs_at_once_if_no_shared_key_signs() {
        let mut model = Model::default();
        model.apply(Action::Register);
        model.run(1);
        assert_eq!(model.releases, [(0, Duration::ZERO)]);
    }

    #[test]
    fn a_key_past_half_its_limit_of_revoked_tokens_is_replaced_within_three_hours() {
        let mut model = Model::default();
        model.run(60);
        model.keys.ends_early = true;
        model.run(4 * 60);
        assert_eq!(model.hours_of_releases(), [0, 4]);
    }

    #[test]
    fn a_key_is_replaced_after_two_days_even_if_the_standbys_keep_getting_lost() {
        let mut model = Model::default();
        for _ in 0..25 {
            model.run(2 * 60);
            model.keys.standbys.clear();
        }
        assert_eq!(model.hours_of_releases(), [0, 48]);
    }
}
