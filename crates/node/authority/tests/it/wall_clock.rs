//! Log time, which only measures elapsed time, and the cluster wall clock beside it.

use crate::support::{START_MS, World, agent, agent_id, agent_spec, owner};
use chancery_authority::{Command, Event, Reason, Stamped, State};
use chancery_credential::Subject;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// A cluster whose clients and nodes have the right time, whatever log time is.
struct Cluster {
    world: World,
    /// Log time, counted by the leader's monotonic clock.
    counted_ms: u64,
}

impl Cluster {
    /// A cluster whose log time is `ahead_ms` ahead of the nodes' clocks.
    fn with_log_time_ahead(ahead_ms: u64) -> Self {
        let mut cluster = Self {
            world: World::with_owners_and_set(),
            counted_ms: START_MS + ahead_ms,
        };
        cluster.by("node:1", Command::Tick).unwrap();
        cluster
    }

    fn pass_ms(&mut self, ms: u64) {
        self.world.pass_ms(ms);
        self.counted_ms += ms;
    }

    /// A client's request, stamped by a leader while most nodes' clocks are `off_ms` off.
    fn asked(&mut self, name: &str, command: Command, off_ms: i64) -> Stamped {
        let (actor, key) = World::actor(name);
        let mut stamped = self.world.stamped(actor, key, command);
        let now_ms = self.world.now_ms;
        stamped.stamp.time_ms = self.counted_ms;
        stamped.stamp.wall_clock_ms = Some(now_ms.saturating_add_signed(off_ms));
        stamped
    }

    fn by(&mut self, name: &str, command: Command) -> Result<Vec<Event>, Reason> {
        let stamped = self.asked(name, command, 0);
        (self.world.apply(stamped)).map_err(|rejection| rejection.reason())
    }

    fn state(&self) -> &State {
        &self.world.state
    }
}

fn register(name: &str) -> Command {
    Command::RegisterAgent(agent_spec(name))
}

#[test]
fn requests_succeed_again_once_a_majoritys_wrong_clocks_are_corrected() {
    for off_ms in [-HOUR_MS.cast_signed(), HOUR_MS.cast_signed()] {
        let mut cluster = Cluster::with_log_time_ahead(0);
        cluster.pass_ms(5_000);
        let wrong = cluster.asked("rob", Command::Suspend(Subject::Everything), off_ms);
        let outcome = cluster
            .world
            .apply(wrong)
            .map_err(|refused| refused.reason());
        assert!(
            outcome.is_err(),
            "its client's clock is off, seen from theirs"
        );
        cluster.pass_ms(5_000);
        cluster.by("rita", register("a")).unwrap();
        assert_eq!(cluster.state().wall_clock_ms(), cluster.world.now_ms);
    }
}

#[test]
fn a_retry_is_recognized_after_the_wall_clock_is_adjusted() {
    let mut cluster = Cluster::with_log_time_ahead(DAY_MS);
    let first = cluster.asked("rita", register("a"), 0);
    let answered = cluster.world.apply(first.clone()).unwrap();
    // The clocks are changed by twenty seconds, which is within the window of request ids.
    for off_ms in [20_000, -20_000, 0] {
        cluster.pass_ms(1_000);
        let mut retry = first.clone();
        retry.stamp = cluster.asked("rita", Command::Tick, off_ms).stamp;
        let again = cluster.world.apply(retry).unwrap();
        assert_eq!(again.last(), answered.last());
    }
}

#[test]
fn clocks_that_run_ahead_drop_no_registration() {
    let mut cluster = Cluster::with_log_time_ahead(0);
    let mut spec = agent_spec("a");
    spec.expires_at = (START_MS + DAY_MS) / 1_000;
    cluster.by("rita", Command::RegisterAgent(spec)).unwrap();
    let ahead_ms = (90 * DAY_MS).cast_signed();
    let tick = cluster.asked("node:1", Command::Tick, ahead_ms);
    cluster.world.apply(tick).unwrap();
    assert!(!cluster.state().has_expired_registrations());
    let drop = Command::ExpireRegistrations;
    let mut drop = cluster.asked("node:1", drop, ahead_ms);
    drop.meta.request.time_ms += 90 * DAY_MS;
    cluster.world.apply(drop).unwrap();
    assert!(cluster.state().agent(&agent_id("a")).is_some());

    // The registration still expires at the correct time.
    cluster.pass_ms(DAY_MS + 1_000);
    cluster.by("node:1", Command::Tick).unwrap();
    assert!(cluster.state().has_expired_registrations());
}

/// Log time stands still while the cluster is off.
#[test]
fn registrations_that_expired_during_downtime_can_be_replaced() {
    let mut cluster = Cluster::with_log_time_ahead(0);
    let ends = |hours: u64| {
        let mut spec = agent_spec("a");
        spec.expires_at = (START_MS + hours * HOUR_MS) / 1_000;
        spec
    };
    let register = |spec| Command::RegisterAgent(spec);
    cluster.by("rita", register(ends(1))).unwrap();
    cluster.world.pass_ms(14 * HOUR_MS);
    cluster.by("node:1", Command::Tick).unwrap();
    assert!(!cluster.state().has_expired_registrations());
    // First the same name is registered again, then the same key under another name.
    cluster.by("rita", register(ends(15))).unwrap();
    cluster.world.pass_ms(2 * HOUR_MS);
    let mut other = ends(99);
    other.id = agent_id("b");
    cluster.by("rita", register(other)).unwrap();
    assert!(cluster.state().agent(&agent_id("a")).is_none());
}

#[test]
fn a_wall_clock_step_back_does_not_make_a_delayed_request_look_newer() {
    let mut cluster = Cluster::with_log_time_ahead(0);
    cluster.by("rita", register("a")).unwrap();
    cluster.pass_ms(5_000);
    let delayed = cluster.asked("rob", Command::Resume(agent("a")), 0);
    cluster.pass_ms(5_000);
    cluster.by("rob", Command::Suspend(agent("a"))).unwrap();
    let mut late = delayed;
    late.stamp = cluster.asked("rob", Command::Tick, -20_000).stamp;
    let refused = cluster.world.apply(late).unwrap_err();
    assert_eq!(refused.reason(), Reason::AskedBefore);
}

#[test]
fn an_expired_agent_is_retained_while_its_owner_is_suspended() {
    let mut cluster = Cluster::with_log_time_ahead(0);
    let mut spec = agent_spec("a");
    spec.expires_at = START_MS / 1_000 + 60;
    cluster.by("rita", Command::RegisterAgent(spec)).unwrap();
    let alice = || Subject::Owner(owner("alice"));
    cluster.by("rob", Command::Suspend(alice())).unwrap();
    cluster.pass_ms(120_000);
    cluster.by("node:1", Command::Tick).unwrap();
    assert!(!cluster.state().has_expired_registrations());
    let mut freed = agent_spec("a");
    freed.terms_mut().owners = [owner("bob")].into();
    let refused = cluster
        .by("rita", Command::RegisterAgent(freed))
        .unwrap_err();
    assert_eq!(refused, Reason::SuspensionBypassed);
    let refused = cluster.by("rita", register("a")).unwrap_err();
    assert_eq!(refused, Reason::AgentExists);
    cluster.by("rob", Command::Resume(alice())).unwrap();
    assert!(cluster.state().has_expired_registrations());
}

#[test]
fn an_unregistered_name_can_be_suspended() {
    let mut cluster = Cluster::with_log_time_ahead(0);
    let suspend = || Command::Suspend(agent("a"));
    cluster.by("rob", suspend()).unwrap();
    let carol = Subject::Owner(owner("carol"));
    cluster.by("rob", Command::Suspend(carol.clone())).unwrap();
    cluster.by("rita", register("a")).unwrap();
    let issuer = cluster.world.open_signing_key(1, 100);
    let refused = cluster.world.mint("a", issuer).unwrap_err();
    assert_eq!(refused, "AGENT_SUSPENDED");
    cluster.by("rob", Command::Resume(agent("a"))).unwrap();
    cluster.world.mint("a", issuer).unwrap();
    assert!(cluster.state().is_suspended(&carol));
}
