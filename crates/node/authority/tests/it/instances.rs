//! Enrolment, suspension and expiry of an agent's instances.

use std::net::{IpAddr, Ipv4Addr};

use crate::support::{World, agent, agent_id, agent_spec, key, world::SECRET_LASTS_MS};
use chancery_authority::{Actor, Answer, Command, Event, Reason, Rejection, Table};
use chancery_credential::{InstanceNumber, KeyThumbprint, SigningKeyNumber, Subject};

const MINUTE_MS: u64 = 60_000;

/// A cluster with agent `a`, which has no key of its own, and agent `b`.
struct Fleet {
    world: World,
    signing_key: SigningKeyNumber,
}

impl Fleet {
    fn new() -> Self {
        let mut world = World::with_owners_and_set();
        let mut keyless = agent_spec("a");
        keyless.keys = [].into();
        world.must("rita", Command::RegisterAgent(keyless));
        world.must("rita", Command::RegisterAgent(agent_spec("b")));
        let issuer = world.open_signing_key(1, 100);
        Self {
            world,
            signing_key: issuer,
        }
    }

    fn add_secret(&mut self, secret: &str) {
        self.world.add_secret("a", secret);
    }

    /// Tries to enrol an instance of agent `a` with the enrolment secret `secret` and the key
    /// `name`.
    fn try_enrol(&mut self, secret: &str, name: &str) -> Result<Vec<Event>, Rejection> {
        let command = Command::Enrol {
            key: key(name),
            description: "".into(),
        };
        self.world.with_secret("a", secret, command)
    }

    fn enrol(&mut self, name: &str) -> InstanceNumber {
        self.world.enrol("a", name)
    }

    /// Applies a command that is authenticated with the key `name` of an instance of agent `a`.
    fn by_instance(&mut self, name: &str, command: Command) -> Result<Vec<Event>, Reason> {
        let actor = Actor::Agent(agent_id("a"));
        let stamped = self.world.stamped(actor, Some(key(name)), command);
        (self.world.apply(stamped)).map_err(|rejection| rejection.reason())
    }

    /// Starts a run with an instance's key, from an address that ends in `host`. Returns the other
    /// run's address if a copied key is detected.
    fn begin_run(
        &mut self,
        name: &str,
        number: InstanceNumber,
        run: [u64; 2],
        host: u8,
    ) -> Option<IpAddr> {
        let [previous, begun] = run;
        let command = Command::BeginRun {
            instance: number,
            previous,
            number: begun,
            from: address(host),
            exclusive: None,
        };
        let events = self.by_instance(name, command).unwrap();
        match events.last() {
            Some(Event::Answer {
                answer: Answer::KeyCopied(from),
                ..
            }) => Some(*from),
            _ => None,
        }
    }

    fn mint(&self, key: KeyThumbprint) -> Result<String, String> {
        let now_s = self.world.now_ms / 1_000;
        self.world.consumers.mint_with(key, self.signing_key, now_s)
    }

    fn token_of(&self, name: &str) -> String {
        self.mint(key(name)).unwrap()
    }

    /// Lets log time pass, and drops what has expired.
    fn pass_minutes(&mut self, minutes: u64) {
        self.world.pass_ms(minutes * MINUTE_MS);
        self.world.must("node:1", Command::ExpireInstances);
    }

    fn rows_left(&self) -> usize {
        let tables = [Table::Instance, Table::Enrolment, Table::Suspension];
        let rows = self.world.state.rows();
        rows.filter(|row| tables.contains(&row.key().table()))
            .count()
    }
}

#[test]
fn an_enrolment_secret_is_single_use() {
    let mut fleet = Fleet::new();
    fleet.add_secret("once");
    fleet.try_enrol("once", "p1").unwrap();
    assert_eq!(fleet.world.validate(&fleet.token_of("p1")), "VALID");

    let again = fleet.try_enrol("once", "p2").unwrap_err();
    assert_eq!(again.reason(), Reason::EnrolmentUnknown);
    assert_eq!(fleet.mint(key("p2")).unwrap_err(), "UNKNOWN_KEY");
    // Unknown and expired secrets are rejected too.
    let guessed = fleet.try_enrol("guessed", "p2").unwrap_err();
    assert_eq!(guessed.reason(), Reason::EnrolmentUnknown);
    fleet.add_secret("late");
    fleet.world.pass_ms(SECRET_LASTS_MS);
    let late = fleet.try_enrol("late", "p2").unwrap_err();
    assert_eq!(late.reason(), Reason::EnrolmentUnknown);
}

#[test]
fn an_enrolment_secret_authorizes_only_enrolment() {
    let mut fleet = Fleet::new();
    fleet.add_secret("once");
    for command in [
        Command::EndInstance(InstanceNumber(1)),
        Command::Suspend(agent("b")),
    ] {
        let refused = fleet.world.with_secret("a", "once", command).unwrap_err();
        assert_eq!(refused.reason(), Reason::EnrolmentUnknown);
    }
    // Enrolling with another principal's key fails without consuming the secret.
    let taken = fleet.try_enrol("once", "b").unwrap_err();
    assert_eq!(taken.reason(), Reason::KeyInUse);
    fleet.try_enrol("once", "p1").unwrap();
}

#[test]
fn suspending_an_agent_blocks_its_instances_and_new_enrolments() {
    let mut fleet = Fleet::new();
    fleet.enrol("p1");
    fleet.add_secret("next");
    let (token, neighbour) = (fleet.token_of("p1"), fleet.token_of("b"));
    fleet.world.must("rob", Command::Suspend(agent("a")));

    assert_eq!(fleet.world.validate(&token), "AGENT_REVOKED");
    assert_eq!(fleet.mint(key("p1")).unwrap_err(), "AGENT_SUSPENDED");
    let late = fleet.try_enrol("next", "p2").unwrap_err();
    assert_eq!(late.reason(), Reason::ActorSuspended);
    assert_eq!(fleet.world.validate(&neighbour), "VALID");

    fleet.world.must("rob", Command::Resume(agent("a")));
    fleet.add_secret("after");
    fleet.try_enrol("after", "p2").unwrap();
    assert_eq!(fleet.world.validate(&fleet.token_of("p2")), "VALID");
    assert_eq!(fleet.world.validate(&token), "AGENT_REVOKED");
}

#[test]
fn suspending_an_agent_invalidates_its_unused_enrolment_secrets() {
    let mut fleet = Fleet::new();
    fleet.add_secret("copied");
    fleet.world.add_secret("b", "of another");
    fleet.world.must("rob", Command::Suspend(agent("a")));
    let meanwhile = fleet.try_enrol("copied", "p1").unwrap_err();
    assert_eq!(meanwhile.code(), "ACTOR_SUSPENDED");
    fleet.add_secret("copied, too");
    fleet.world.must("rob", Command::Suspend(agent("a")));
    fleet.add_secret("next");
    fleet.world.must("rob", Command::Resume(agent("a")));
    for secret in ["copied", "copied, too"] {
        let late = fleet.try_enrol(secret, "p1").unwrap_err();
        assert_eq!(late.reason(), Reason::EnrolmentUnknown);
    }

    fleet.try_enrol("next", "p1").unwrap();
    let enrol = Command::Enrol {
        key: key("p2"),
        description: "".into(),
    };
    fleet.world.with_secret("b", "of another", enrol).unwrap();
}

#[test]
fn suspending_one_instance_does_not_affect_the_others() {
    let mut fleet = Fleet::new();
    let bad = fleet.enrol("p1");
    fleet.enrol("p2");
    let tokens = [fleet.token_of("p1"), fleet.token_of("p2")];
    fleet.world.must("rob", Command::Suspend(bad.subject()));
    assert_eq!(fleet.world.validate(&tokens[0]), "GRANT_SET_REVOKED");
    assert_eq!(fleet.world.validate(&tokens[1]), "VALID");
    assert_eq!(fleet.mint(key("p1")).unwrap_err(), "INSTANCE_SUSPENDED");
    assert_eq!(fleet.world.validate(&fleet.token_of("p2")), "VALID");

    fleet.world.must("rob", Command::Resume(bad.subject()));
    let token = fleet.token_of("p1");
    fleet.world.must("rob", Command::EndInstance(bad));
    assert_eq!(fleet.world.validate(&token), "GRANT_SET_REVOKED");
    assert_eq!(fleet.mint(key("p1")).unwrap_err(), "UNKNOWN_KEY");
    assert_eq!(fleet.world.validate(&tokens[1]), "VALID");
}

#[test]
fn only_instances_that_made_calls_are_due_for_renewal() {
    let mut fleet = Fleet::new();
    let (calls, _) = (fleet.enrol("p1"), fleet.enrol("p2"));
    let due = |fleet: &Fleet| {
        let log_ms = fleet.world.state.log_time_ms();
        let directory = &fleet.world.consumers.directory;
        directory.active_instances(|instance| instance.is_renewal_due(log_ms))
    };
    fleet.token_of("p1");
    assert_eq!(due(&fleet), [], "too early");
    fleet.pass_minutes(6);
    assert_eq!(due(&fleet), [calls]);
    assert_eq!(due(&fleet), [calls], "until it is renewed");
    fleet
        .world
        .must("node:1", Command::RenewInstances(vec![calls]));
    fleet.pass_minutes(6);
    assert_eq!(due(&fleet), [], "it has not called since");
    fleet.token_of("p1");
    fleet.pass_minutes(6);
    fleet
        .world
        .must("rita", Command::RemoveAgent(agent_id("a")));
    assert_eq!(due(&fleet), [], "it belongs to nobody");
}

#[test]
fn ending_an_instance_again_succeeds_but_a_wrong_number_is_refused() {
    let mut fleet = Fleet::new();
    let number = fleet.enrol("p1");
    for _ in 0..2 {
        fleet.world.must("rob", Command::EndInstance(number));
    }
    let wrong = Command::EndInstance(InstanceNumber(number.0 - 1));
    assert_eq!(fleet.world.refused("rob", wrong), Reason::InstanceUnknown);
}

#[test]
fn a_future_instance_number_cannot_be_suspended() {
    let mut fleet = Fleet::new();
    let next = InstanceNumber(fleet.world.state.revision().0 + 10);
    let refused = fleet.world.refused("rob", Command::Suspend(next.subject()));
    assert_eq!(refused, Reason::InstanceUnknown);
    // An expired instance can be suspended, because its last token may still be valid.
    let gone = fleet.enrol("p1");
    let token = fleet.token_of("p1");
    fleet.pass_minutes(46);
    fleet.world.must("rob", Command::Suspend(gone.subject()));
    assert_eq!(fleet.world.validate(&token), "GRANT_SET_REVOKED");
    assert_eq!(fleet.rows_left(), 0);
}

#[test]
fn nobody_enrols_while_everything_is_suspended() {
    let mut fleet = Fleet::new();
    fleet.add_secret("once");
    fleet
        .world
        .must("rob", Command::Suspend(Subject::Everything));
    let refused = fleet.try_enrol("once", "p1").unwrap_err();
    assert_eq!(refused.reason(), Reason::ActorSuspended);
}

#[test]
fn an_instance_can_remove_only_itself() {
    let mut fleet = Fleet::new();
    let (own, other) = (fleet.enrol("p1"), fleet.enrol("p2"));
    let refused = fleet.by_instance("p1", Command::EndInstance(other));
    assert_eq!(refused, Err(Reason::NotYourInstance));
    fleet.by_instance("p1", Command::EndInstance(own)).unwrap();
    assert_eq!(fleet.mint(key("p1")).unwrap_err(), "UNKNOWN_KEY");
    assert_eq!(fleet.world.validate(&fleet.token_of("p2")), "VALID");
}

fn address(host: u8) -> IpAddr {
    Ipv4Addr::new(10, 0, 0, host).into()
}

/// Simulates a cloned disk: two processes run with the same key.
#[test]
fn a_copied_key_is_detected_and_only_its_instance_is_suspended() {
    let mut fleet = Fleet::new();
    let (copied, _) = (fleet.enrol("p1"), fleet.enrol("p2"));
    let token = fleet.token_of("p1");
    assert_eq!(fleet.begin_run("p1", copied, [0, 11], 5), None);
    assert_eq!(fleet.begin_run("p1", copied, [11, 12], 5), None);
    // A retry after a lost response is not mistaken for a copy.
    assert_eq!(fleet.begin_run("p1", copied, [11, 12], 5), None);
    assert_eq!(fleet.world.validate(&token), "VALID");

    // The copy names an outdated previous run.
    assert_eq!(fleet.begin_run("p1", copied, [11, 21], 9), Some(address(5)));
    assert_eq!(fleet.world.validate(&token), "GRANT_SET_REVOKED");
    assert_eq!(fleet.mint(key("p1")).unwrap_err(), "INSTANCE_SUSPENDED");
    assert_eq!(fleet.world.validate(&fleet.token_of("p2")), "VALID");

    // After a resumption the next run is accepted, and the copy is detected again.
    fleet.world.must("rob", Command::Resume(copied.subject()));
    assert_eq!(fleet.begin_run("p1", copied, [12, 13], 5), None);
    assert_eq!(fleet.begin_run("p1", copied, [21, 22], 9), Some(address(5)));
}

#[test]
fn a_delayed_run_request_is_not_mistaken_for_a_copied_key() {
    let mut fleet = Fleet::new();
    let number = fleet.enrol("p1");
    let from = address(5);
    let begin = |previous, run| Command::BeginRun {
        instance: number,
        previous,
        number: run,
        from,
        exclusive: None,
    };
    let actor = Actor::Agent(agent_id("a"));
    let delayed = fleet.world.stamped(actor, Some(key("p1")), begin(0, 11));
    fleet.world.pass_ms(10_000);
    fleet.by_instance("p1", begin(0, 11)).unwrap();
    fleet.by_instance("p1", begin(11, 12)).unwrap();
    let late = fleet.world.apply(delayed).unwrap_err();
    assert_eq!(late.reason(), Reason::AskedBefore);
    assert_eq!(fleet.world.validate(&fleet.token_of("p1")), "VALID");
}

#[test]
fn an_instance_cannot_start_a_run_for_another_instance() {
    let mut fleet = Fleet::new();
    let (_, other) = (fleet.enrol("p1"), fleet.enrol("p2"));
    let command = Command::BeginRun {
        instance: other,
        previous: 0,
        number: 1,
        from: address(5),
        exclusive: None,
    };
    let refused = fleet.by_instance("p1", command);
    assert_eq!(refused, Err(Reason::NotYourInstance));
}

#[test]
fn an_unrenewed_instance_expires_and_leaves_no_rows() {
    let mut fleet = Fleet::new();
    let (kept, gone) = (fleet.enrol("p1"), fleet.enrol("p2"));
    fleet.add_secret("never used");
    fleet.pass_minutes(30);
    fleet
        .world
        .must("node:1", Command::RenewInstances(vec![kept, gone]));
    fleet.pass_minutes(30);
    fleet
        .world
        .must("node:1", Command::RenewInstances(vec![kept]));
    fleet.pass_minutes(30);
    assert_eq!(fleet.mint(key("p2")).unwrap_err(), "UNKNOWN_KEY");
    assert_eq!(fleet.world.validate(&fleet.token_of("p1")), "VALID");
    assert_eq!(fleet.rows_left(), 1);
    fleet.pass_minutes(45);
    assert_eq!(fleet.rows_left(), 0);
    assert_eq!(fleet.world.state.holder(&key("p1")), None);
}

/// The instance's process may only be paused, and could otherwise enrol again when it wakes.
#[test]
fn a_suspended_instance_does_not_expire() {
    let mut fleet = Fleet::new();
    let asleep = fleet.enrol("p1");
    fleet.world.must("rob", Command::Suspend(asleep.subject()));
    for _ in 0..5 {
        fleet.pass_minutes(60);
    }
    assert_eq!(fleet.mint(key("p1")).unwrap_err(), "INSTANCE_SUSPENDED");
    fleet.world.must("rob", Command::Resume(asleep.subject()));
    fleet.pass_minutes(60);
    assert_eq!(fleet.rows_left(), 0);
}

#[test]
fn a_re_registered_agent_does_not_inherit_old_instances() {
    let mut fleet = Fleet::new();
    let previous = fleet.enrol("p1");
    fleet.add_secret("former");
    fleet
        .world
        .must("rita", Command::RemoveAgent(agent_id("a")));
    assert_eq!(fleet.mint(key("p1")).unwrap_err(), "UNKNOWN_KEY");
    fleet
        .world
        .must("rita", Command::RegisterAgent(agent_spec("a")));

    assert_eq!(fleet.mint(key("p1")).unwrap_err(), "UNKNOWN_KEY");
    let refused = fleet.by_instance("p1", Command::EndInstance(previous));
    assert_eq!(refused, Err(Reason::ActorKeyNotTheirs));
    let late = fleet.try_enrol("former", "p2").unwrap_err();
    assert_eq!(late.reason(), Reason::EnrolmentUnknown);
    // Renewal does not revive the old instance, and its key can be reused.
    fleet
        .world
        .must("node:1", Command::RenewInstances(vec![previous]));
    fleet.add_secret("new");
    fleet.try_enrol("new", "p1").unwrap();
    assert_eq!(fleet.world.validate(&fleet.token_of("p1")), "VALID");
}
