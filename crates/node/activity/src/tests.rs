use chancery_credential::InstanceNumber;
use fastrand::Rng;

use super::*;

const NOW: u64 = 1_800_000_000;
const HOUR: u64 = 3_600;

fn uses(agent: &str, at: u64, requests: u32) -> Uses {
    Uses {
        agent: format!("spiffe://example.org/{agent}").parse().unwrap(),
        audience: Some("https://ledger.example".into()),
        grant: Some("https://*".into()),
        key: None,
        network: Some("10.0.0.0/24".into()),
        delegator: None,
        refusal: None,
        requests,
        at,
        instance: None,
        is_prefetch: false,
    }
}

/// Builds a table in which one agent has minted 50 tokens an hour for 20 days.
fn steady() -> Activity {
    let mut activity = Activity::default();
    for hour in 0..20 * 24 {
        let at = NOW - 20 * DAY_S + hour * 3_600;
        assert_eq!(activity.add(&[uses("a", at, 50)], at), []);
    }
    activity
}

fn names(noticed: &[AgentAnomaly]) -> Vec<&'static str> {
    noticed.iter().map(|it| it.signal.name()).collect()
}

#[test]
fn tripling_the_peak_mint_rate_raises_an_alert_and_old_peaks_expire() {
    let mut activity = steady();
    assert_eq!(activity.add(&[uses("a", NOW, 140)], NOW), []);
    let noticed = activity.add(&[uses("a", NOW + 1, 15)], NOW + 1);
    let [AgentAnomaly { signal, .. }] = &noticed[..] else {
        panic!("{noticed:?}");
    };
    assert_eq!(signal.level(), Level::Alert);
    assert_eq!(
        signal.describe(),
        "minted 155 tokens within five minutes; its peak in the last four weeks was 50"
    );
    // The signal ends with the five-minute window, and the peak is forgotten after four weeks.
    let later = NOW + 301;
    assert_eq!(activity.add(&[uses("a", later, 1)], later), []);
    let id = uses("a", 0, 0).agent;
    assert_eq!(
        activity
            .agent(&id)
            .unwrap()
            .pace
            .busiest(RateWindow::Minutes),
        155
    );
    for day in 1..36 {
        let at = NOW + day * DAY_S;
        activity.add(&[uses("a", at, 1)], at);
    }
    assert!(
        activity
            .agent(&id)
            .unwrap()
            .pace
            .busiest(RateWindow::Minutes)
            < 10
    );
}

#[test]
fn first_use_of_a_resource_is_reported_only_after_a_quiet_period() {
    let mut activity = steady();
    let elsewhere = |at, audience: &str, network: &str| Uses {
        audience: Some(audience.into()),
        network: Some(network.into()),
        ..uses("a", at, 1)
    };
    let noticed = activity.add(&[elsewhere(NOW, "https://pay.example", "10.9.0.0/24")], NOW);
    assert_eq!(names(&noticed), ["new-audience", "new-network"]);
    let again = activity.add(&[elsewhere(NOW, "https://hr.example", "10.8.0.0/24")], NOW);
    assert_eq!(names(&again), [""; 0], "it changes now");
    let new_agent = activity.add(&[uses("b", NOW, 5_000)], NOW);
    assert_eq!(new_agent, [], "nothing is known of it");
}

#[test]
fn a_prefetch_is_no_use_of_a_grant_and_hides_no_new_one() {
    let mut activity = steady();
    for (grant, expected) in [
        ("https://*", vec![]),
        ("admins: https://*", vec!["new-grant"]),
    ] {
        let prefetch = Uses {
            grant: Some(grant.into()),
            is_prefetch: true,
            ..uses("a", NOW, 1)
        };
        assert_eq!(names(&activity.add(&[prefetch], NOW)), expected);
    }
    let agent = activity.agent(&uses("a", 0, 0).agent).unwrap();
    assert!(agent.of(Kind::Grant).all(|it| it.last < NOW));
}

#[test]
fn probing_and_a_dormant_agent_waking_up_are_detected() {
    let mut activity = steady();
    let refused = |audience: &str, requests| Uses {
        audience: Some(audience.into()),
        refusal: Some("NOT_GRANTED".into()),
        ..uses("a", NOW, requests)
    };
    assert_eq!(
        activity.add(&[refused("x", 500)], NOW),
        [],
        "one setting is wrong"
    );
    let noticed = activity.add(&[refused("y", 1), refused("z", 1)], NOW);
    assert_eq!(names(&noticed), ["probing"]);
    let later = NOW + 40 * DAY_S;
    let woke = activity.add(&[uses("a", later, 1)], later);
    assert_eq!(names(&woke), ["woke"]);
}

#[test]
fn merging_two_nodes_tables_keeps_the_activity_of_both() {
    let (mut one, mut other) = (steady(), Activity::default());
    let id = uses("a", 0, 0).agent;
    other.add(&[uses("a", NOW, 400)], NOW);
    other.add(&[uses("b", NOW, 3)], NOW);
    for (id, agent) in other.after(None) {
        one.merge(id.clone(), agent.clone(), NOW + DAY_S);
    }
    let merged = one.agent(&id).unwrap();
    assert_eq!((merged.first, merged.last), (NOW - 20 * DAY_S, NOW));
    assert_eq!(merged.pace.busiest(RateWindow::Hour), 50);
    assert_eq!(merged.pace.present(RateWindow::Hour, NOW), 400);
    let before = merged.clone();
    // Merging again changes nothing.
    for (id, agent) in other.after(None) {
        one.merge(id.clone(), agent.clone(), NOW + DAY_S);
    }
    assert_eq!(one.agent(&id), Some(&before));
    assert_eq!(one.len(), 2);
}

/// One report comes from a node whose clock is 40 days ahead.
#[test]
fn a_future_timestamp_does_not_mask_later_anomalies() {
    let mut activity = steady();
    activity.add(&[uses("a", NOW + 40 * DAY_S, 1)], NOW);
    let noticed = activity.add(&[uses("a", NOW + 60, 900)], NOW + 60);
    assert_eq!(names(&noticed), ["pace"]);
}

/// An agent that requests arbitrarily many audiences must not grow its entry without bound.
#[test]
fn the_resources_tracked_per_agent_are_bounded() {
    let mut activity = steady();
    for number in 0..1_000 {
        let other = Uses {
            audience: Some(format!("https://{number}.example").into()),
            ..uses("a", NOW + number, 1)
        };
        activity.add(&[other], NOW + number);
    }
    let id = uses("a", 0, 0).agent;
    let known = activity.agent(&id).unwrap();
    assert_eq!(known.of(Kind::Audience).count(), 32);
    assert!(known.of(Kind::Audience).all(|it| it.last > NOW + 900));
}

/// A simulated typical agent: steady with a daily cycle, active in sessions, or a batch job.
struct Simulated {
    mean: f64,
    wave: (f64, f64),
    noise: f64,
    kind: u32,
    session: (u32, f64),
    job: (u64, u64, u64),
}

fn normal(rng: &mut Rng) -> f64 {
    let (u, v) = (rng.f64().max(1e-12), rng.f64());
    (-2.0 * u.ln()).sqrt() * (std::f64::consts::TAU * v).cos()
}

impl Simulated {
    fn draw(rng: &mut Rng) -> Self {
        let period = if rng.bool() { 60 } else { 1_440 };
        Self {
            mean: (40_f64.ln() + 1.6 * normal(rng)).exp().clamp(0.2, 2_500.0),
            wave: (0.9 * rng.f64(), 1_440.0 * rng.f64()),
            noise: 0.0,
            kind: rng.u32(0..20),
            session: (0, 1.0),
            job: (period, rng.u64(0..1_440), rng.u64(2..15)),
        }
    }

    /// Simulates one minute, and returns how many tokens the agent mints in it.
    fn minute(&mut self, minute: u64, rng: &mut Rng) -> f64 {
        self.noise = 0.97 * self.noise + 0.1216 * normal(rng);
        #[expect(clippy::cast_precision_loss, reason = "minutes are few")]
        let (at, (period, offset, length)) = (minute as f64, self.job);
        let (height, shift) = self.wave;
        let wave = 1.0 + height * (std::f64::consts::TAU * (at - shift) / 1_440.0).sin();
        let rate = match self.kind {
            // An agent that is active in sessions.
            0..5 => {
                if self.session.0 == 0 && rng.f64() < wave / 60.0 {
                    let lasts = (rng.f64().max(1e-9).ln() / (1.0 - 1.0 / 15.0_f64).ln()).ceil();
                    self.session = (lasts as u32, (-0.32 + 0.8 * normal(rng)).exp());
                }
                let is_on = self.session.0 > 0;
                self.session.0 = self.session.0.saturating_sub(1);
                if is_on {
                    5.0 * self.mean * self.session.1
                } else {
                    0.0
                }
            }
            // A batch job.
            5..8 => match (minute + 1_440 - offset) % period < length {
                #[expect(clippy::cast_precision_loss, reason = "minutes are few")]
                true => {
                    self.mean * (period as f64 / length as f64).min(60.0) * (0.3 * self.noise).exp()
                }
                false => 0.0,
            },
            _ => self.mean * wave * (self.noise - 0.125).exp(),
        };
        let minted = match rate < 30.0 {
            true => {
                let (limit, mut product, mut count) = ((-rate).exp(), rng.f64(), 0.0);
                while product > limit {
                    product *= rng.f64();
                    count += 1.0;
                }
                count
            }
            false => (rate + rate.sqrt() * normal(rng)).round(),
        };
        minted.max(0.0)
    }
}

/// Simulates 300 normal agents, and 100 that mint an extra 30 times their mean rate from day 30 on.
#[test]
#[ignore = "under load or faults: make test-load"]
fn false_positives_are_rare_and_abuse_is_detected_quickly() {
    const HONEST: usize = 300;
    let mut rng = Rng::with_seed(11);
    let mut agents: Vec<_> = (0..400)
        .map(|_| (Simulated::draw(&mut rng), AgentActivity::default()))
        .collect();
    let begin = 30 * 1_440;
    let mut false_positives = [0_u32; 2];
    let mut noticed_on = vec![[0_u64; 2]; agents.len()];
    let mut found_after = vec![None; agents.len()];
    for (number, (simulated, activity)) in agents.iter_mut().enumerate() {
        let mut minted = 0.0;
        for minute in 0..34 * 1_440_u64 {
            minted += simulated.minute(minute, &mut rng);
            let is_misused = number >= HONEST && (begin..begin + 1_440).contains(&minute);
            if is_misused {
                minted += 30.0 * simulated.mean;
            }
            if minute % 5 != 4 {
                continue;
            }
            let at = NOW / DAY_S * DAY_S + minute * 60;
            let report = uses("a", at, std::mem::take(&mut minted) as u32);
            activity.add(&report, &mut |_| {});
            let Some(signal) = signal::mint_rate_signal(activity, at) else {
                continue;
            };
            if is_misused {
                found_after[number].get_or_insert(minute - begin);
            } else if number < HONEST && minute >= 28 * 1_440 {
                // Count at most one false positive per agent, level and day.
                let level = signal.level() as usize;
                let day = minute / 1_440;
                if noticed_on[number][level] != day {
                    noticed_on[number][level] = day;
                    false_positives[level] += 1;
                }
            }
        }
    }
    // These are the false positives in 1,800 agent-days of normal behaviour.
    let [notices, alerts] = false_positives;
    assert!(
        notices <= 9 && alerts <= 2,
        "{notices} notices, {alerts} alerts"
    );
    let mut found: Vec<u64> = found_after.into_iter().flatten().collect();
    found.sort_unstable();
    assert!(found.len() >= 90, "{} of 100", found.len());
    assert!(
        found[found.len() / 2] <= 15,
        "after {} minutes",
        found[found.len() / 2]
    );
}

#[test]
fn an_instance_alternating_between_two_addresses_is_reported_as_copied() {
    let mut known = Activity::default();
    let mut call = |instance: u64, address: &str, at: u64| {
        let (instance, address) = (InstanceNumber(instance), address.parse().unwrap());
        let agent = "spiffe://example.org/billing".parse().unwrap();
        let noticed = known.add(&[Uses::by_instance(agent, instance, address, at)], at);
        noticed.first().map(|noticed| noticed.signal.describe())
    };
    // Moving once, and also using an IPv6 address, is not an anomaly.
    for (address, at) in [
        ("10.0.0.1", 100),
        ("10.0.0.2", 110),
        ("::7", 120),
        ("10.0.0.2", 130),
    ] {
        assert_eq!(call(1, address, at), None);
    }
    // Another instance may reuse the first one's old address.
    assert_eq!(call(2, "10.0.0.1", 140), None);
    assert!(
        call(1, "10.0.0.1", 150)
            .unwrap()
            .contains("10.0.0.1 and 10.0.0.2")
    );
    // Returning to an address after more than ten minutes is not an anomaly.
    assert_eq!(call(2, "10.0.0.9", 1_000), None);
    assert_eq!(call(2, "10.0.0.1", 2_000), None);
}

#[test]
fn revision_samples_are_thinned_but_still_date_old_registrations() {
    let mut known = Activity::default();
    // A revision every three seconds, for five hours.
    for tick in 0..6_000 {
        known.note_revision(NOW + tick * 3, tick);
    }
    let end = NOW + 6_000 * 3;
    assert!(
        known.revisions().len() < 1_210,
        "{}",
        known.revisions().len()
    );
    assert!(known.was_registered_by(5_990, end - 10));
    assert!(!known.was_registered_by(5_999, end - 10));
    let reached = known.reached_by(1_500).unwrap();
    assert!(
        (NOW + 4_500..NOW + 4_500 + 7_200).contains(&reached),
        "{reached}"
    );
    assert_eq!(known.reached_by(6_000), None);
    // The clock steps back by an hour.
    known.note_revision(end - HOUR, 6_001);
    assert_eq!(known.reached_by(6_001), Some(end - HOUR));
}
