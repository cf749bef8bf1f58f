//! The maintenance commands that are due.

use std::time::Duration;

use chancery_authority::{
    Command, LONGEST_STREAM_MS, MAX_NODE_SIGNING_KEYS, MAX_SCHEDULED_EPOCHS, Settings,
    SigningKeyRecord, SigningKeyStatus, State,
};
use chancery_revocation::BootTime;

use super::seen::{StepTimes, expiry};

/// A `Tick` is proposed when log time lags the wall clock by this many milliseconds.
const TICK_AFTER_MS: u64 = 1_000;

/// The commands that are due, in the order in which they are sent. `wall_ms` is the time that a
/// command would be stamped with if it were sent now.
pub(super) fn due(state: &State, times: &StepTimes, wall_ms: u64, now: BootTime) -> Vec<Command> {
    let Some(settings) = state.settings() else {
        return Vec::new();
    };
    let mut commands = Vec::new();
    if wall_ms.saturating_sub(state.log_time_ms()) >= TICK_AFTER_MS {
        commands.push(Command::Tick);
    }
    if epoch_is_due(state, settings, times, wall_ms, now) {
        commands.push(Command::OpenEpoch { emergency: false });
    }
    issuers_due(state, settings, times, now, &mut commands);
    let previous = settings.previous.since;
    if times.has_outlived_previous(
        previous,
        Duration::from_millis(settings.rotation_complete_ms()),
        now,
    ) {
        commands.push(Command::ForgetPrevious(previous));
    }
    if state.has_expired_registrations() {
        commands.push(Command::ExpireRegistrations);
    }
    if state.has_expired_instances() && times.may_end_instances(state.log_time_ms(), now) {
        commands.push(Command::ExpireInstances);
    }
    let old = times.view_before(expiry(state), now);
    if let Some(gc_horizon) = old.and_then(|revision| state.gc_horizon_due(revision)) {
        commands.push(Command::RaiseGcHorizon(gc_horizon));
    }
    commands
}

/// Whether the newest epoch has lasted its full duration, by this clock and by log time, and
/// another one is allowed: an operator may have opened some in between.
fn epoch_is_due(
    state: &State,
    settings: &Settings,
    times: &StepTimes,
    wall_ms: u64,
    now: BootTime,
) -> bool {
    let span = Duration::from_secs(settings.epoch_s);
    let has_run = (state.epoch()).is_some_and(|newest| times.has_run(newest.number, span, now));
    let log_time_ms = state.log_time_ms().max(wall_ms);
    has_run && log_time_ms >= state.epoch_due_ms() && state.live_epochs() < MAX_SCHEDULED_EPOCHS
}

fn issuers_due(
    state: &State,
    settings: &Settings,
    times: &StepTimes,
    now: BootTime,
    commands: &mut Vec<Command>,
) {
    let follows = Duration::from_millis(settings.rotation_complete_ms());
    for record in state.signing_keys() {
        let number = record.number;
        let expiry = match record.is_standby() {
            // A standby key has never signed a token, so there are no tokens whose expiry must be
            // awaited.
            true => Duration::ZERO,
            false => Duration::from_millis(record.expiry_ms) + stream_grace(record, state),
        };
        match record.status {
            SigningKeyStatus::Open if is_over(record, state, times, follows, now) => {
                commands.push(Command::RetireSigningKey(number));
            }
            SigningKeyStatus::Retired(_) | SigningKeyStatus::Revoked(_)
                if times.was_closed(number, expiry, now) =>
            {
                commands.push(Command::ExpireSigningKey(number));
            }
            _ => {}
        }
    }
}

/// How long a retired signing key is kept after its tokens have expired. A stream outlives its
/// token, so revoking the key, its node or one of its tokens must still reach the gateways.
/// Rotations and restarts come first if the keys near their limits.
fn stream_grace(signing_key: &SigningKeyRecord, state: &State) -> Duration {
    let is_kept = state.has_gateways()
        && matches!(signing_key.status, SigningKeyStatus::Retired(_))
        && state.live_epochs() < MAX_SCHEDULED_EPOCHS - 1
        && state.signing_keys_of(signing_key.node).count() < MAX_NODE_SIGNING_KEYS / 2;
    Duration::from_millis(if is_kept { LONGEST_STREAM_MS } else { 0 })
}

/// Whether an active signing key is due for retirement. A persistent key is due at
/// `lasts_until_ms`. An in-memory key is due if it is from an older epoch, and the newest epoch
/// began at least `follows` ago (the time that a rotation takes). Always false for a shared key,
/// which the voters retire on their own schedule.
fn is_over(
    signing_key: &SigningKeyRecord,
    state: &State,
    times: &StepTimes,
    follows: Duration,
    now: BootTime,
) -> bool {
    match signing_key.lasts_until_ms {
        Some(until) => state.log_time_ms() >= until,
        None => signing_key.shared.is_none() && times.superseded(signing_key.epoch, follows, now),
    }
}

#[cfg(test)]
mod tests;
