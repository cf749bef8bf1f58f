//! Idempotent retries, request times, and garbage collection of rows.

use std::sync::Arc;

use crate::support::{START_MS, World, agent, agent_id, agent_spec, grant, node_spec, signing_key};
use chancery_authority::{
    Actor, Answer, Command, Event, MAX_REQUESTS, MAX_REVOKED_TOKENS, RESERVED_REQUESTS,
    RESERVED_REVOKED_TOKENS, Reason, RequestId, RequestKey, RequestRecord, Row, SWEPT_ROWS,
    Stamped,
};
use chancery_credential::{NodeNumber, Revision, SigningKeyNumber, Subject, TokenId};
use chancery_revocation::Change;

fn request(world: &mut World, name: &str, command: Command) -> Stamped {
    let (actor, key) = World::actor(name);
    world.stamped(actor, key, command)
}

#[test]
fn a_retry_is_answered_and_not_carried_out_again() {
    let mut world = World::bootstrapped();
    let admit = request(&mut world, "root", Command::AdmitNode(node_spec(2)));
    let first = world.apply(admit.clone()).unwrap();
    let decided = world.state.revision();
    world.must("root", Command::AdmitNode(node_spec(3)));

    let mut retry = admit;
    retry.stamp.time_ms += 10;
    retry.meta.via = NodeNumber(2);
    let digest = world.state.registry_digest();
    let again = world.apply(retry).unwrap();
    assert_eq!(first.last(), again.last());
    let expected = Event::Answer {
        revision: decided,
        answer: Answer::Node(NodeNumber(2)),
    };
    assert_eq!(
        again,
        [expected],
        "the first time's revision, and nothing else"
    );
    assert_eq!(world.state.registry_digest(), digest);
}

#[test]
fn a_retry_of_a_rejected_request_gets_the_same_rejection() {
    let mut world = World::with_owners_and_set();
    let removal = request(&mut world, "rita", Command::RemoveAgent(agent_id("a")));
    let refused = world.apply(removal.clone()).unwrap_err();
    assert_eq!(refused.reason(), Reason::AgentUnknown);
    world.must("rita", Command::RegisterAgent(agent_spec("a")));
    assert_eq!(world.apply(removal).unwrap_err(), refused, "it was decided");
    assert!(world.state.agent(&agent_id("a")).is_some());
}

/// A stamped command from the actor `name`, with its request time set `ms` milliseconds in the
/// past.
fn delayed(world: &mut World, name: &str, command: Command, ms: u64) -> Stamped {
    let mut stamped = request(world, name, command);
    stamped.meta.request.time_ms -= ms;
    stamped
}

fn alice() -> Subject {
    Subject::Owner("alice".parse().unwrap())
}

#[test]
fn a_delayed_resumption_does_not_lift_a_later_suspension() {
    let mut world = World::with_owners_and_set();
    world.pass_ms(30_000);
    world.must("rob", Command::Suspend(alice()));
    let delayed = |world: &mut World, ms| delayed(world, "rob", Command::Resume(alice()), ms);
    // This resumption was requested before the suspension, but arrives after it.
    let late = delayed(&mut world, 1);
    assert_eq!(world.apply(late).unwrap_err().reason(), Reason::AskedBefore);
    assert!(world.state.is_suspended(&alice()));
    // A second suspension advances the cutoff for resumptions.
    world.pass_ms(10);
    world.must("rob", Command::Suspend(alice()));
    let late = delayed(&mut world, 5);
    assert_eq!(world.apply(late).unwrap_err().reason(), Reason::AskedBefore);
    let late = delayed(&mut world, 0);
    world.apply(late).unwrap();
    assert!(!world.state.is_suspended(&alice()));
}

#[test]
fn a_suspension_from_a_client_with_a_slow_clock_still_blocks_delayed_resumptions() {
    let mut world = World::with_owners_and_set();
    world.pass_ms(50_000);
    // By the client's clock the request is old.
    let suspension = delayed(&mut world, "rob", Command::Suspend(alice()), 40_000);
    world.apply(suspension).unwrap();
    let resume = Command::Resume(alice());
    let late = delayed(&mut world, "rob", resume.clone(), 2_001);
    assert_eq!(world.apply(late).unwrap_err().reason(), Reason::AskedBefore);
    // A client's clock may be off by as much as those of nodes.
    let soon = delayed(&mut world, "rob", resume, 2_000);
    world.apply(soon).unwrap();
}

#[test]
fn a_delayed_grant_set_update_does_not_undo_a_later_one() {
    let mut world = World::with_owners_and_set();
    world.pass_ms(30_000);
    let put = |scope| Command::PutGrantSet {
        name: "base".parse().unwrap(),
        grants: vec![grant(scope)],
        keep_tokens: false,
    };
    let wide = delayed(&mut world, "rita", put("mail:*"), 5);
    world.must("rita", put("mail:list"));
    assert_eq!(world.apply(wide).unwrap_err().reason(), Reason::AskedBefore);
    let stands = world.state.grant_set(&"base".parse().unwrap()).unwrap();
    assert_eq!(stands.grants.to_vec(), [grant("mail:list")]);
    world.must("rita", put("mail:*"));
}

#[test]
fn a_request_id_identifies_one_command_per_actor() {
    let mut world = World::with_owners_and_set();
    let first = request(
        &mut world,
        "rob",
        Command::RevokeTokens(crate::support::agent("x")),
    );
    world.apply(first.clone()).unwrap_err();
    let mut other = request(&mut world, "rob", Command::Suspend(agent("x")));
    other.meta.request = first.meta.request;
    let rejection = world.apply(other.clone()).unwrap_err();
    assert_eq!(rejection.reason(), Reason::RequestReused);
    // Another actor may use the same id.
    let (actor, key) = World::actor("rita");
    other.meta.actor = actor;
    other.meta.evidence = key.into();
    let rejection = world.apply(other).unwrap_err();
    assert_eq!(rejection.reason(), Reason::RoleMissing);
}

#[test]
fn only_requests_older_than_the_retry_window_are_forgotten_and_rejected() {
    let mut world = World::with_owners_and_set();
    let old = request(&mut world, "rita", Command::RegisterAgent(agent_spec("a")));
    world.apply(old.clone()).unwrap();

    world.pass_ms(60_000);
    let mut retry = old.clone();
    retry.stamp.time_ms = world.now_ms;
    assert!(world.apply(retry).is_ok(), "exactly a minute old");

    world.pass_ms(1);
    let mut retry = old;
    retry.stamp.time_ms = world.now_ms;
    let rejection = world.apply(retry).unwrap_err();
    assert_eq!(rejection.reason(), Reason::RequestTooOld);
    let horizon_ms = world.state.request_horizon_ms();
    let below = |row: Row| matches!(row, Row::Request(key, _) if key.id.time_ms < horizon_ms);
    assert!(!world.state.rows().any(below));

    let mut hasty = request(&mut world, "rita", Command::RegisterAgent(agent_spec("b")));
    hasty.meta.request.time_ms = world.now_ms + 60_001;
    let rejection = world.apply(hasty).unwrap_err();
    assert_eq!(rejection.reason(), Reason::RequestAhead);
}

#[test]
fn log_time_is_the_highest_leader_timestamp_so_far() {
    let mut world = World::bootstrapped();
    let told = |events: Vec<Event>| -> Vec<u64> {
        let time = |event| match event {
            Event::View(Change::Time(seconds)) => Some(seconds),
            _ => None,
        };
        events.into_iter().filter_map(time).collect()
    };
    world.pass_ms(999);
    let events = world.by("node:1", Command::Tick).unwrap();
    assert!(told(events).is_empty(), "the same second");
    world.pass_ms(1);
    let events = world.by("node:1", Command::Tick).unwrap();
    assert_eq!(told(events), [START_MS / 1_000 + 1]);

    // A new leader whose clock is behind.
    world.now_ms -= 1_500;
    let events = world.by("node:1", Command::Tick).unwrap();
    assert!(told(events).is_empty());
    assert_eq!(world.state.log_time_ms(), START_MS + 1_000);
    // A rejected command also advances log time, which the next successful command announces.
    world.now_ms = START_MS + 9_000;
    world.refused("ada", Command::Tick);
    assert_eq!(world.state.log_time_ms(), START_MS + 9_000);
    let events = world.by("node:1", Command::Tick).unwrap();
    assert_eq!(told(events), [START_MS / 1_000 + 9]);
}

#[test]
fn applying_an_entry_at_an_already_applied_revision_changes_nothing() {
    let mut world = World::bootstrapped();
    let stamped = request(&mut world, "root", Command::AdmitNode(node_spec(2)));
    let before = world.state.clone();
    let rejection = world
        .state
        .apply(world.state.revision(), &stamped)
        .unwrap_err();
    assert_eq!(rejection.reason(), Reason::RevisionNotNew);
    assert!(world.state == before);
    world.state.advance(Revision(1));
    assert!(world.state == before, "nor does it go back");
}

/// Fills the table of requests up to `count`, as of now.
fn fill_requests(world: &mut World, count: usize) {
    let present = world
        .state
        .rows()
        .filter(|row| matches!(row, Row::Request(..)))
        .count();
    for number in present..count {
        let mut random = [0xff; 16];
        random[..8].copy_from_slice(&(number as u64).to_be_bytes());
        let key = RequestKey {
            id: RequestId {
                time_ms: world.now_ms,
                random,
            },
            actor: Actor::Node(NodeNumber(1)),
        };
        let record = RequestRecord {
            digest: [0; 32],
            revision: Revision(1),
            outcome: Ok(Answer::Nothing),
        };
        world.state.load_row(Row::Request(key, Arc::new(record)));
    }
}

#[test]
fn a_full_request_table_rejects_commands_until_old_entries_expire() {
    let mut world = World::with_owners_and_set();
    world.must("rita", Command::RegisterAgent(agent_spec("a")));
    let issuer = world.open_signing_key(1, 100);
    fill_requests(&mut world, MAX_REQUESTS - RESERVED_REQUESTS);
    // The state is large now: apply without the checks of every step.
    let apply = |world: &mut World, name: &str, command: Command| {
        let stamped = request(world, name, command);
        let revision = Revision(world.state.revision().0 + 1);
        let outcome = world.state.apply(revision, &stamped);
        outcome.map(|_| ()).map_err(|rejection| rejection.reason())
    };
    let revoke = Command::RevokeToken {
        token: TokenId::new(issuer, [1; 12]),
        agent: Some(agent_id("a")),
    };
    let full = Err(Reason::RequestsFull);
    assert_eq!(apply(&mut world, "agent:a", revoke.clone()), full);
    assert_eq!(
        apply(&mut world, "rob", Command::Suspend(agent("a"))),
        Ok(())
    );
    assert_eq!(
        apply(&mut world, "rob", Command::Resume(agent("a"))),
        Ok(())
    );
    fill_requests(&mut world, MAX_REQUESTS);
    assert_eq!(apply(&mut world, "rob", Command::Suspend(agent("a"))), full);
    assert_eq!(
        apply(&mut world, "node:1", Command::Tick),
        Ok(()),
        "or nothing would make room"
    );

    world.pass_ms(60_001);
    let mut ticks = 0;
    while apply(&mut world, "agent:a", revoke.clone()) == full {
        ticks += 1;
    }
    assert!(ticks <= RESERVED_REQUESTS / SWEPT_ROWS + 1, "{ticks}");
}

#[test]
#[ignore = "under load or faults: make test-load"]
fn revoked_ids_are_capped_and_garbage_collected_in_batches() {
    let mut world = World::with_owners_and_set();
    world.must("rita", Command::RegisterAgent(agent_spec("a")));
    let issuer = world.open_signing_key(1, 100);
    let token = |number: u64| {
        let mut random = [0; 12];
        random[..8].copy_from_slice(&number.to_be_bytes());
        TokenId::new(issuer, random)
    };
    let fill = |world: &mut World, numbers: std::ops::Range<usize>| {
        let rows = numbers.map(|number| Row::RevokedToken(token(number as u64), None));
        rows.for_each(|row| world.state.load_row(row));
    };
    let unreserved = MAX_REVOKED_TOKENS - RESERVED_REVOKED_TOKENS;
    fill(&mut world, 0..unreserved - 1);
    let apply = |world: &mut World, name: &str, command: Command| {
        let stamped = request(world, name, command);
        let revision = Revision(world.state.revision().0 + 1);
        let outcome = world.state.apply(revision, &stamped);
        outcome.map(|_| ()).map_err(|rejection| rejection.reason())
    };
    let revoke = |number| Command::RevokeToken {
        token: token(number),
        agent: None,
    };
    let own = |number| Command::RevokeToken {
        token: token(number),
        agent: Some(agent_id("a")),
    };
    let full = Err(Reason::RevokedTokensFull);
    let last = unreserved as u64 - 1;
    assert_eq!(apply(&mut world, "agent:a", own(last)), Ok(()));
    assert_eq!(apply(&mut world, "agent:a", own(u64::MAX)), full);
    assert_eq!(
        apply(&mut world, "rob", revoke(unreserved as u64)),
        Ok(()),
        "a responder is not kept out"
    );
    fill(&mut world, unreserved..MAX_REVOKED_TOKENS);
    assert_eq!(apply(&mut world, "rob", revoke(u64::MAX)), full);
    assert_eq!(
        apply(&mut world, "rob", revoke(0)),
        Ok(()),
        "it is revoked already"
    );

    assert_eq!(
        apply(&mut world, "node:1", Command::RetireSigningKey(issuer)),
        Ok(())
    );
    world.state.take_changed_rows();
    assert_eq!(
        apply(&mut world, "node:1", Command::ExpireSigningKey(issuer)),
        Ok(())
    );
    assert!(
        world.state.take_changed_rows().len() < 10,
        "the command itself drops none"
    );
    assert!(!world.state.is_revoked(&token(0)));
    for _ in 0..3 {
        apply(&mut world, "node:1", Command::Tick).unwrap();
        let dropped = world.state.take_changed_rows().len();
        assert!(
            (SWEPT_ROWS..SWEPT_ROWS + 10).contains(&dropped),
            "{dropped}"
        );
    }
    assert_eq!(
        world.state.revoked_tokens(issuer),
        MAX_REVOKED_TOKENS - 3 * SWEPT_ROWS
    );
    assert_eq!(
        world.state.view().unwrap().changes.len(),
        3,
        "time, floor, the expired issuer"
    );
}

#[test]
fn revoking_by_token_id_requires_a_known_signing_key_and_is_idempotent() {
    let mut world = World::bootstrapped();
    let revoke = |issuer| Command::RevokeToken {
        token: TokenId::new(SigningKeyNumber(issuer), [1; 12]),
        agent: None,
    };
    assert_eq!(world.refused("rob", revoke(1)), Reason::SigningKeyUnknown);
    let request = world.open_request(1, 100, &signing_key(1));
    world.must("node:1", Command::OpenSigningKey(request));
    world.must("rob", revoke(1));
    world.must("root", Command::RevokeSigningKey(SigningKeyNumber(1)));
    let events = world.by("rob", revoke(1)).unwrap();
    assert_eq!(events.len(), 1, "revoked already: nothing but the answer");
}
