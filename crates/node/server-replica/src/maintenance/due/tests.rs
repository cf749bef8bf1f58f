use chancery_authority::SettingsChange;

use super::*;
use crate::{
    maintenance::seen::expiry,
    test_support::{NOW_MS, StateFixture},
};

/// A time on this process's own clock.
fn at(seconds: u64) -> BootTime {
    BootTime(seconds * 1_000_000_000)
}

fn spans(fixture: &StateFixture) -> (Duration, Duration) {
    let settings = fixture.state.settings().unwrap();
    (
        Duration::from_millis(settings.rotation_complete_ms()),
        Duration::from_millis(settings.signing_key_expiry_ms()),
    )
}

/// The maintenance commands that are due at boot time `now`, with the wall clock at `NOW_MS`.
fn due_at(fixture: &StateFixture, times: &StepTimes, now: BootTime) -> Vec<Command> {
    due(&fixture.state, times, NOW_MS, now)
}

#[test]
fn a_tick_is_due_when_log_time_is_a_second_behind() {
    let fixture = StateFixture::bootstrapped();
    let times = StepTimes::default();
    assert_eq!(due(&fixture.state, &times, NOW_MS + 999, at(0)), []);
    let late = due(&fixture.state, &times, NOW_MS + 1_000, at(0));
    assert_eq!(late, [Command::Tick]);
}

#[test]
fn a_new_epoch_is_due_when_the_current_one_has_lasted_its_duration() {
    let fixture = StateFixture::bootstrapped();
    let mut times = StepTimes::default();
    times.catch_up(&fixture.state, at(7));
    let length_s = fixture.state.settings().unwrap().epoch_s;
    let (end, end_ms) = (at(7 + length_s), NOW_MS + length_s * 1_000);
    let opens = |wall_ms, now| {
        let commands = due(&fixture.state, &times, wall_ms, now);
        commands.contains(&Command::OpenEpoch { emergency: false })
    };
    assert!(
        !opens(end_ms, BootTime(end.0 - 1)),
        "by its own clock not yet"
    );
    assert!(
        !opens(end_ms - 1, end),
        "by log time not yet: it would be refused"
    );
    assert!(opens(end_ms, end));
}

#[test]
fn a_manually_opened_epoch_lasts_its_full_duration() {
    let mut fixture = StateFixture::bootstrapped();
    let mut times = StepTimes::default();
    times.catch_up(&fixture.state, at(0));
    let length_s = fixture.state.settings().unwrap().epoch_s;
    let opened = fixture.order(Command::OpenEpoch { emergency: true });
    times.record_events(&opened, at(length_s - 1));
    let wall_ms = NOW_MS + 10 * length_s * 1_000;
    let opens = |now| {
        due(&fixture.state, &times, wall_ms, now).contains(&Command::OpenEpoch { emergency: false })
    };
    assert!(!opens(at(length_s)));
    assert!(opens(at(2 * length_s - 1)));
}

/// Otherwise the leader would propose the command, and have it rejected, four times a second.
#[test]
fn no_epoch_is_opened_at_the_epoch_limit() {
    let mut fixture = StateFixture::bootstrapped();
    for _ in 1..chancery_authority::MAX_SCHEDULED_EPOCHS {
        fixture.open_signing_key();
        fixture.order(Command::OpenEpoch { emergency: true });
    }
    let mut times = StepTimes::default();
    times.catch_up(&fixture.state, at(0));
    let wall_ms = NOW_MS + 1_000_000_000;
    let commands = due(&fixture.state, &times, wall_ms, at(1_000_000));
    assert!(!commands.contains(&Command::OpenEpoch { emergency: false }));
}

#[test]
fn an_expired_registration_is_dropped() {
    let mut fixture = StateFixture::bootstrapped();
    fixture.register("a", NOW_MS / 1_000 + 60);
    let times = StepTimes::default();
    assert!(!due_at(&fixture, &times, at(0)).contains(&Command::ExpireRegistrations));
    fixture.advance_time_to(NOW_MS + 60_000);
    assert!(due_at(&fixture, &times, at(0)).contains(&Command::ExpireRegistrations));
    fixture.node(Command::ExpireRegistrations);
    assert_eq!(fixture.state.agent_count(), 0);
    assert!(!due_at(&fixture, &times, at(0)).contains(&Command::ExpireRegistrations));
}

#[test]
fn a_watermark_is_collected_once_all_older_tokens_have_expired() {
    let mut fixture = StateFixture::bootstrapped();
    let subject = fixture.register("a", 0);
    let mut times = StepTimes::default();
    let expiry = expiry(&fixture.state);
    fixture.order(Command::RevokeTokens(subject.clone()));
    let watermark = fixture.state.watermark(&subject).unwrap();
    times.sample(&fixture.state, at(10));
    let raises = |times: &StepTimes, now| {
        let commands = due(&fixture.state, times, NOW_MS, now);
        commands.contains(&Command::RaiseGcHorizon(watermark))
    };
    let moment = at(10).plus(expiry);
    assert!(
        !raises(&times, BootTime(moment.0 - 1)),
        "a token may be in force"
    );
    assert!(raises(&times, moment));
    let mut came = StepTimes::default();
    came.sample(&fixture.state, at(500));
    assert!(!raises(&came, moment), "a new leader is later");

    fixture.node(Command::RaiseGcHorizon(watermark));
    let after = due(&fixture.state, &times, NOW_MS, moment.plus(expiry));
    let again = after
        .iter()
        .any(|command| matches!(command, Command::RaiseGcHorizon(_)));
    assert!(!again, "and a floor that lets nothing go is not raised");
}

/// Shortening the settings does not shorten the lifetime of tokens that were signed before.
#[test]
fn maintenance_waits_for_tokens_signed_under_longer_settings() {
    let mut fixture = StateFixture::bootstrapped();
    let (signing_key, _) = fixture.open_signing_key();
    let (_, long) = spans(&fixture);
    fixture.order(Command::SetSettings(SettingsChange {
        ttl_default_s: Some(60),
        ttl_cap_s: Some(60),
        ..SettingsChange::default()
    }));
    let (_, short) = spans(&fixture);
    assert!(short < long);
    let mut times = StepTimes::default();
    let retired = fixture.node(Command::RetireSigningKey(signing_key));
    times.record_events(&retired, at(10));
    let expires =
        |now| due_at(&fixture, &times, now).contains(&Command::ExpireSigningKey(signing_key));
    assert!(!expires(at(10).plus(short)));
    assert!(expires(at(10).plus(long)));
}

/// The previous durations stay in the state, because a later leader has no other way to know them.
#[test]
fn previous_settings_are_forgotten_once_nothing_depends_on_them() {
    let mut fixture = StateFixture::bootstrapped();
    let mut times = StepTimes::default();
    times.sample(&fixture.state, at(0));
    let (follows, _) = spans(&fixture);
    let shorter = |max_age| {
        Command::SetSettings(SettingsChange {
            jwks_max_age_s: Some(max_age),
            ..SettingsChange::default()
        })
    };
    fixture.order(shorter(30));
    assert_eq!(spans(&fixture).0, follows, "a cache is as old as it was");
    times.sample(&fixture.state, at(10));
    fixture.order(shorter(20));
    let since = fixture.state.revision();
    times.sample(&fixture.state, at(15));
    times.sample(&fixture.state, at(20));
    let forgets = |times: &StepTimes, fixture: &StateFixture, now| {
        due_at(fixture, times, now).contains(&Command::ForgetPrevious(since))
    };
    let moment = at(15).plus(follows);
    assert!(!forgets(&times, &fixture, BootTime(moment.0 - 1)));
    assert!(forgets(&times, &fixture, moment), "since the last change");
    let mut came = StepTimes::default();
    came.sample(&fixture.state, at(50));
    assert!(!forgets(&came, &fixture, moment), "a new leader is later");
    assert!(forgets(&came, &fixture, at(50).plus(follows)));

    fixture.node(Command::ForgetPrevious(since));
    assert!(spans(&fixture).0 < follows);
    times.sample(&fixture.state, moment);
    assert!(!forgets(&times, &fixture, moment.plus(follows)), "once");
}

/// A process that started waiting under a long key publication lead time may need more than twice a
/// shorter lead time that was set later.
#[test]
fn retiring_a_key_uses_the_lead_time_in_effect_when_its_epoch_was_superseded() {
    let mut fixture = StateFixture::bootstrapped();
    let mut times = StepTimes::default();
    times.catch_up(&fixture.state, at(0));
    let (old, _) = fixture.open_signing_key();
    let (follows, _) = spans(&fixture);
    let opened = fixture.order(Command::OpenEpoch { emergency: false });
    times.record_events(&opened, at(100));
    fixture.open_signing_key();
    fixture.order(Command::SetSettings(SettingsChange {
        jwks_max_age_s: Some(1),
        ..SettingsChange::default()
    }));
    times.sample(&fixture.state, at(100));
    let retires = |now| due_at(&fixture, &times, now).contains(&Command::RetireSigningKey(old));
    let moment = at(100).plus(follows);
    assert!(!retires(BootTime(moment.0 - 1)));
    assert!(retires(moment));
}

/// The bound holds however long the process runs and however often the view changes.
#[test]
fn the_number_of_samples_is_bounded() {
    let mut fixture = StateFixture::bootstrapped();
    let subject = fixture.register("a", 0);
    let mut times = StepTimes::default();
    for second in 0..5_000 {
        fixture.order(Command::RevokeTokens(subject.clone()));
        times.sample(&fixture.state, at(second));
    }
    let expiry = expiry(&fixture.state);
    let (oldest, newest) = (
        times.view_before(expiry, at(5_000)),
        fixture.state.view_revision(),
    );
    let late = newest.0 - oldest.unwrap().0;
    let span = expiry.as_secs();
    assert!(
        (span..=span + span / 32).contains(&late),
        "{late} of {span}"
    );
    assert!(times.sample_count() <= 66);
}

#[test]
fn a_key_of_a_superseded_epoch_is_retired_once_its_node_had_time_to_rotate() {
    let mut fixture = StateFixture::bootstrapped();
    let mut times = StepTimes::default();
    times.catch_up(&fixture.state, at(0));
    let (old, _) = fixture.open_signing_key();
    let (follows, _) = spans(&fixture);
    let opened = fixture.order(Command::OpenEpoch { emergency: false });
    times.record_events(&opened, at(100));
    let (new, _) = fixture.open_signing_key();
    assert_ne!(old, new);

    let moment = at(100).plus(follows);
    let before = BootTime(moment.0 - 1);
    assert_eq!(due_at(&fixture, &times, before), []);
    let retire = [Command::RetireSigningKey(old)];
    assert_eq!(
        due_at(&fixture, &times, moment),
        retire,
        "and not the newest"
    );
}

#[test]
fn a_closed_signing_key_expires_once_all_its_tokens_have_expired() {
    let mut fixture = StateFixture::bootstrapped();
    let mut times = StepTimes::default();
    let (retired, _) = fixture.open_signing_key();
    fixture.order(Command::OpenEpoch { emergency: false });
    let (revoked, _) = fixture.open_signing_key();
    let (_, expiry) = spans(&fixture);
    let first = fixture.node(Command::RetireSigningKey(retired));
    times.record_events(&first, at(10));
    let second = fixture.order(Command::RevokeSigningKey(revoked));
    times.record_events(&second, at(20));

    let moment = at(10).plus(expiry);
    assert_eq!(due_at(&fixture, &times, BootTime(moment.0 - 1)), []);
    assert_eq!(
        due_at(&fixture, &times, moment),
        [Command::ExpireSigningKey(retired)]
    );
    let expired = fixture.node(Command::ExpireSigningKey(retired));
    times.record_events(&expired, moment);
    assert_eq!(due_at(&fixture, &times, moment), [], "once");
    assert_eq!(
        due_at(&fixture, &times, at(20).plus(expiry)),
        [Command::ExpireSigningKey(revoked)]
    );
}

/// A leader that did not see a step counts from when it read the state: later, never earlier.
#[test]
fn a_new_leader_may_run_maintenance_late_but_never_early() {
    let mut fixture = StateFixture::bootstrapped();
    let (signing_key, _) = fixture.open_signing_key();
    let (_, expiry) = spans(&fixture);
    let mut there = StepTimes::default();
    let retired = fixture.node(Command::RetireSigningKey(signing_key));
    there.record_events(&retired, at(10));
    let mut came = StepTimes::default();
    came.catch_up(&fixture.state, at(50));

    let moment = at(10).plus(expiry);
    assert_eq!(due_at(&fixture, &there, moment).len(), 1);
    assert_eq!(due_at(&fixture, &came, moment), []);
    assert_eq!(due_at(&fixture, &came, at(50).plus(expiry)).len(), 1);
    // Catching up on missed events does not restart the timers that the first leader had started.
    there.catch_up(&fixture.state, at(60));
    assert_eq!(due_at(&fixture, &there, moment).len(), 1);
}

#[test]
fn with_gateways_a_retired_key_outlasts_its_streams_unless_that_would_block_rotation() {
    let mut fixture = StateFixture::bootstrapped();
    let (retired, _) = fixture.open_signing_key();
    fixture.order(Command::PutGateway(chancery_authority::GatewaySpec {
        name: "east".parse().unwrap(),
        keys: vec![crate::test_support::key("east")],
        addresses: vec!["east.example:7443".to_owned()],
    }));
    let mut times = StepTimes::default();
    times.record_events(&fixture.node(Command::RetireSigningKey(retired)), at(0));
    let (_, expiry) = spans(&fixture);
    let expires = |fixture: &StateFixture, second| {
        due_at(fixture, &times, at(second).plus(expiry))
            .contains(&Command::ExpireSigningKey(retired))
    };
    assert!(!expires(&fixture, 3_599) && expires(&fixture, 3_600));
    while fixture.state.live_epochs() < MAX_SCHEDULED_EPOCHS - 1 {
        fixture.open_signing_key();
        fixture.order(Command::OpenEpoch { emergency: true });
    }
    assert!(expires(&fixture, 0));
}
