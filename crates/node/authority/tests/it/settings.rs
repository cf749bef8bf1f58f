//! The check of the settings against each other.

use crate::support::{World, settings};
use chancery_authority::{
    Command, PreviousDurations, Reason, Settings, SettingsChange, WhenBehind,
};
use proptest::prelude::*;

/// Applies `change` to the default settings. Returns the names of the settings that then violate a
/// constraint, and the first violation's message.
fn broken(change: impl FnOnce(&mut Settings)) -> (Vec<&'static str>, String) {
    let mut settings = settings();
    change(&mut settings);
    let broken = settings.check().unwrap_err();
    let names = broken.iter().map(|inequality| inequality.setting).collect();
    (names, broken[0].to_string())
}

#[test]
fn default_settings_are_valid_and_yield_the_expected_derived_durations() {
    let settings = settings();
    assert_eq!(settings.check(), Ok(()));
    assert_eq!(settings.w_ms(), 2_445, "2000 * 11/9 = 2444.4, rounded up");
    assert_eq!(
        settings.rotation_lead_ms(),
        2_445 + 73_334,
        "W, and 60 s by a slow clock, rounded up"
    );
    assert_eq!(
        settings.signing_key_expiry_ms(),
        1_102_445 + 2_445,
        "902 s by a slow clock, rounded up, after W"
    );
    assert_eq!(settings.times_kappa(9), 11);
    assert_eq!(settings.times_kappa(1), 2, "never less than the truth");
    assert_eq!(settings.times_kappa(u64::MAX), u64::MAX);
}

#[test]
fn each_violated_rule_reports_its_arithmetic() {
    let (names, text) = broken(|settings| settings.freshness_ms = 1_899);
    assert_eq!(names, ["freshness_ms"]);
    assert_eq!(
        text,
        "freshness_ms is 1899, and must be at least 3*election_max_ms + 2*tick_ms + 300 = \
         1500 + 100 + 300 = 1900"
    );
    let (names, text) = broken(|settings| settings.rho_percent = 5);
    assert_eq!(names, ["rho_percent"]);
    assert!(text.contains("must be 10"), "{text}");
    let (names, text) = broken(|settings| settings.ttl_cap_s = 3_600);
    assert_eq!(names, ["ttl_cap_s"]);
    assert!(text.contains("an hour minus one second = 3599"), "{text}");
    let (names, _) = broken(|settings| settings.ttl_default_s = 901);
    assert_eq!(names, ["ttl_default_s"]);
    let (names, _) = broken(|settings| settings.ttl_default_s = 0);
    assert_eq!(names, ["ttl_default_s"]);
    let (names, text) = broken(|settings| settings.v_default_ms = 5_001);
    assert_eq!(names, ["v_default_ms"]);
    assert!(text.contains("v_max_ms = 5000"), "{text}");
    let (names, text) = broken(|settings| settings.v_default_ms = 2_444);
    assert_eq!(names, ["v_default_ms"]);
    assert!(text.contains("2000*11/9 = 2445"), "{text}");
    let (names, text) = broken(|settings| settings.epoch_s = 151);
    assert_eq!(names, ["epoch_s"]);
    assert!(
        text.contains("2*max(6112, 2445 + 73334) = 151558 ms"),
        "{text}"
    );
    let (names, _) = broken(|settings| settings.election_max_ms = 300);
    assert_eq!(names, ["election_max_ms"]);
    let (names, _) = broken(|settings| settings.heartbeat_ms = 101);
    assert_eq!(names, ["election_min_ms"]);
    let (names, _) = broken(|settings| settings.leeway_s = 61);
    assert_eq!(names, ["leeway_s"]);
}

#[test]
fn settings_exactly_at_their_bounds_are_valid() {
    for sound in [
        |settings: &mut Settings| settings.freshness_ms = 1_900,
        |settings: &mut Settings| settings.ttl_cap_s = 3_599,
        |settings: &mut Settings| settings.ttl_default_s = 900,
        |settings: &mut Settings| settings.v_default_ms = 2_445,
        |settings: &mut Settings| settings.epoch_s = 152,
        |settings: &mut Settings| settings.heartbeat_ms = 100,
    ] {
        let mut settings = settings();
        sound(&mut settings);
        assert_eq!(settings.check(), Ok(()));
    }
}

#[test]
fn epochs_short_enough_to_exhaust_the_signing_key_limit_are_rejected() {
    let (names, text) = broken(|settings| {
        settings.jwks_max_age_s = 5;
        settings.epoch_s = 30;
    });
    assert_eq!(names, ["epoch_s", "epoch_s"][..names.len()]);
    assert!(text.contains("unexpired signing keys at once"), "{text}");
    let mut brisk = settings();
    brisk.jwks_max_age_s = 5;
    brisk.epoch_s = 95;
    assert_eq!(brisk.check(), Ok(()));
}

#[test]
fn the_issuer_url_has_to_be_an_https_url() {
    for bad in [
        "",
        "https://",
        "https:///path",
        "http://example.org",
        "https://a b",
        "https://a?b",
        "https://a#b",
        "https://\u{e9}",
    ] {
        let (names, _) = broken(|settings| settings.issuer_url = bad.to_owned());
        assert_eq!(names, ["issuer_url"], "{bad}");
    }
    let long = format!("https://{}", "x".repeat(249));
    let (names, _) = broken(|settings| settings.issuer_url = long);
    assert_eq!(names, ["issuer_url"]);
}

#[test]
fn the_settings_command_validates_and_applies_changes() {
    let mut world = World::bootstrapped();
    let cap = |ttl_cap_s| {
        Command::SetSettings(SettingsChange {
            ttl_cap_s: Some(ttl_cap_s),
            ..SettingsChange::default()
        })
    };
    world.must("root", cap(600));
    let mut next = settings();
    next.ttl_cap_s = 600;
    assert_eq!(**world.state.settings().unwrap(), next);
    let published = world.consumers.directory.settings().unwrap();
    assert_eq!(*published, next);

    let rejection = world.by("root", cap(3_600)).unwrap_err();
    assert_eq!(rejection.reason(), Reason::SettingsUnsound);
    assert!(
        rejection.to_string().contains("ttl_cap_s is 3600"),
        "{rejection}"
    );
    assert_eq!(**world.state.settings().unwrap(), next);
}

fn spans(freshness_ms: u64, v_max_ms: u64, jwks_max_age_s: u64) -> Command {
    Command::SetSettings(SettingsChange {
        freshness_ms: Some(freshness_ms),
        v_max_ms: Some(v_max_ms),
        jwks_max_age_s: Some(jwks_max_age_s),
        ..SettingsChange::default()
    })
}

/// A read lease, a subscription or a cached JWKS may still use the previous settings, and the next
/// leader has to know that too.
#[test]
fn derived_waits_use_a_shortened_settings_old_value_until_the_leader_drops_it() {
    let mut world = World::bootstrapped();
    world.must("root", spans(3_000, 9_000, 600));
    let long = world.state.settings().unwrap().clone();
    assert_eq!(
        long.previous,
        PreviousDurations::default(),
        "they only grew"
    );
    world.must("root", spans(2_000, 5_000, 30));
    let since = world.state.revision();
    let short = world.state.settings().unwrap().clone();
    assert_eq!((short.freshness_ms, short.jwks_max_age_s), (2_000, 30));
    assert_eq!(short.w_ms(), long.w_ms());
    assert_eq!(short.rotation_lead_ms(), long.rotation_lead_ms());
    assert_eq!(short.signing_key_expiry_ms(), long.signing_key_expiry_ms());
    assert_eq!(short.previous.since, since);

    // Raising the value to less than the original keeps the original on record, with the same
    // revision.
    world.must("root", spans(2_000, 5_000, 60));
    let between = world.state.settings().unwrap().clone();
    assert_eq!(between.previous, short.previous);
    assert_ne!(world.state.revision(), since);
    // A duration as long as the previous one replaces it.
    world.must("root", spans(2_000, 5_000, 600));
    let covered = world.state.settings().unwrap().previous;
    assert_eq!((covered.freshness_ms, covered.jwks_max_age_s), (3_000, 0));

    world.must("root", spans(2_000, 5_000, 45));
    let latest = world.state.revision();
    world.must("node:1", Command::ForgetPrevious(since));
    let kept = world.state.settings().unwrap().previous;
    assert_eq!(
        (kept.since, kept.jwks_max_age_s),
        (latest, 600),
        "of another change"
    );
    world.must("node:1", Command::ForgetPrevious(latest));
    let forgotten = world.state.settings().unwrap().clone();
    assert_eq!(forgotten.previous, PreviousDurations::default());
    assert_eq!(forgotten.w_ms(), forgotten.times_kappa(2_000));
    let published = world.consumers.directory.settings().unwrap();
    assert_eq!(published, forgotten);
}

/// An epoch lasts at least twice the rotation lead time, which still depends on the previous JWKS
/// max-age.
#[test]
fn epochs_cannot_be_shortened_before_cached_jwks_expire() {
    let mut world = World::bootstrapped();
    let change = || {
        Command::SetSettings(SettingsChange {
            jwks_max_age_s: Some(5),
            epoch_s: Some(100),
            ..SettingsChange::default()
        })
    };
    let rejection = world.by("root", change()).unwrap_err();
    assert_eq!(rejection.reason(), Reason::SettingsUnsound);
    let told = rejection.to_string();
    assert!(
        told.contains("2*max(6112, 2445 + 73334)") && told.contains("set this later"),
        "{told}"
    );
    world.must("root", spans(2_000, 5_000, 5));
    let since = world.state.revision();
    assert_eq!(world.refused("root", change()), Reason::SettingsUnsound);
    world.must("node:1", Command::ForgetPrevious(since));
    world.must("root", change());
}

/// Two commands each change one setting, and both changes remain.
#[test]
fn changes_to_different_settings_do_not_undo_each_other() {
    let mut world = World::bootstrapped();
    world.must(
        "root",
        Command::SetSettings(SettingsChange {
            ttl_cap_s: Some(600),
            ..SettingsChange::default()
        }),
    );
    world.must(
        "root",
        Command::SetSettings(SettingsChange {
            epoch_s: Some(1_800),
            ..SettingsChange::default()
        }),
    );
    let settings = world.state.settings().unwrap();
    assert_eq!((settings.ttl_cap_s, settings.epoch_s), (600, 1_800));
}

#[test]
fn the_list_of_rules_includes_satisfied_ones() {
    let rules = settings().rules();
    assert!(rules.iter().all(|rule| rule.holds), "{rules:?}");
    let freshness = rules.iter().find(|rule| rule.setting == "freshness_ms");
    assert_eq!(
        freshness.unwrap().arithmetic,
        "is 2000, and must be at least 3*election_max_ms + 2*tick_ms + 300 = 1500 + 100 + 300 = \
         1900"
    );
    let mut broken = settings();
    broken.freshness_ms = 1_000;
    let rules = broken.rules();
    let names: Vec<_> = (rules.iter().filter(|rule| !rule.holds))
        .map(|rule| rule.setting)
        .collect();
    assert_eq!(names, ["freshness_ms"]);
}

proptest! {
    /// Whatever the numbers are, nothing overflows, and settings that pass keep the assumptions of
    /// the proofs.
    #[test]
    fn accepted_settings_satisfy_the_safety_assumptions(numbers in prop::array::uniform13(prop_oneof![
        0..10_000_u64, Just(u64::MAX), any::<u64>(),
    ])) {
        let [freshness, rho, tick, heartbeat, least, most, v, v_max, leeway, ttl, cap, age, epoch] = numbers;
        let mut settings = settings();
        settings.freshness_ms = freshness;
        settings.rho_percent = if rho % 2 == 0 { 10 } else { rho };
        settings.tick_ms = tick;
        settings.heartbeat_ms = heartbeat;
        settings.election_min_ms = least;
        settings.election_max_ms = most;
        settings.v_default_ms = v;
        settings.v_max_ms = v_max;
        settings.leeway_s = leeway;
        settings.ttl_default_s = ttl;
        settings.ttl_cap_s = cap;
        settings.jwks_max_age_s = age;
        settings.epoch_s = epoch;
        if settings.check().is_ok() {
            prop_assert!(freshness >= 3 * most + 2 * tick + 300);
            prop_assert!(settings.w_ms() * 9 >= freshness * 11);
            prop_assert!(9 * (settings.rotation_lead_ms() - settings.w_ms()) >= 11 * age * 1_000);
            prop_assert!(ttl <= cap && cap < 3_600);
            prop_assert!(v <= v_max);
        }
    }
}

#[test]
fn the_issuance_log_overflow_policy_affects_the_state_digest() {
    let mut world = World::bootstrapped();
    assert_eq!(settings().records_when_behind, WhenBehind::Refuse);
    let mut digests = Vec::new();
    for when_behind in WhenBehind::ALL {
        let change = SettingsChange {
            records_when_behind: Some(when_behind),
            ..SettingsChange::default()
        };
        let mut other = World::bootstrapped();
        other.must("root", Command::SetSettings(change.clone()));
        digests.push(other.state.digest());
        world.must("root", Command::SetSettings(change));
        let published = world.consumers.directory.settings().unwrap();
        assert_eq!(published.records_when_behind, when_behind);
        assert_eq!(when_behind.as_str().parse(), Ok(when_behind));
    }
    assert_ne!(digests[0], digests[1]);
    assert!("maybe".parse::<WhenBehind>().is_err());
}
