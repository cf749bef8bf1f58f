//! The same log gives the same state, replayed as a whole or from a snapshot on.

use std::collections::BTreeSet;

use crate::support::histories::{history, setup_steps};
use crate::support::{
    CLUSTER_ID, World, agent, agent_id, agent_spec, budget, certification,
    finding::finding,
    gateway,
    identity_provider::identity_provider,
    operator_spec, owner, peer_key, people, service_spec,
    trust_domain::{bundle, renewal, trust_domain},
};
use chancery_authority::{
    CallAnswer, Command, Reason, Role, Row, SettingsChange, Stamped, State, StateLoader, Table,
    ViewCursor,
};
use chancery_credential::{Algorithm, NodeNumber, Revision, SigningKeyNumber, Subject, TokenId};
use chancery_revocation::{Change, View};
use proptest::prelude::*;

type Log = Vec<(Revision, Stamped)>;

/// Applies the log, and remembers every outcome.
fn replay(state: &mut State, log: &[(Revision, Stamped)]) -> Vec<String> {
    let outcomes = log.iter().map(|(revision, stamped)| {
        let outcome = state.apply(*revision, stamped);
        let changed = state.take_changed_rows();
        format!("{outcome:?} {changed:?} {:?}", state.digest())
    });
    outcomes.collect()
}

/// The state loaded from its rows, in another order than they were listed in.
fn reloaded(state: &State) -> State {
    let mut rows: Vec<Row> = state.rows().collect();
    rows.reverse();
    let copy = load(rows).unwrap();
    assert!(copy == *state);
    copy
}

fn load(rows: impl IntoIterator<Item = Row>) -> Result<State, String> {
    let mut loader = StateLoader::default();
    rows.into_iter().for_each(|row| loader.add(row));
    loader.finish().map_err(|broken| broken.to_string())
}

/// Checks that a snapshot at any point, plus the rest of the log, gives the same outcomes and state
/// as the whole log. Returns the tables that had rows in some snapshot.
fn check_snapshots(log: &Log) -> BTreeSet<Table> {
    let mut whole = State::default();
    let outcomes = replay(&mut whole, log);
    assert_eq!(
        outcomes,
        replay(&mut State::default(), log),
        "replay equals replay"
    );
    let mut seen = BTreeSet::new();
    let mut walking = State::default();
    for at in 0..log.len() {
        seen.extend(walking.rows().map(|row| row.key().table()));
        let mut from_here = reloaded(&walking);
        assert!(from_here == walking);
        assert_eq!(from_here.digest(), walking.digest());
        let tail = replay(&mut from_here, &log[at..]);
        assert_eq!(tail, outcomes[at..], "from entry {at} on");
        assert!(from_here == whole);
        replay(&mut walking, &log[at..=at]);
    }
    seen
}

/// A world in whose history every table has rows at some time.
fn world_with_all_tables() -> World {
    let mut world = World::with_owners_and_set();
    for name in ["a", "b"] {
        world.must("rita", Command::RegisterAgent(agent_spec(name)));
    }
    world.must("rita", Command::AddService(service_spec("s")));
    let issuer = world.open_signing_key(1, 100);
    let token = TokenId::new(issuer, [1; 12]);
    world.must("rob", Command::RevokeToken { token, agent: None });
    world.must("rob", Command::Suspend(agent("a")));
    world.must("rob", Command::Suspend(Subject::Everything));
    world.refused("ada", Command::Resume(Subject::Everything));
    world.must("rob", Command::Resume(Subject::Everything));
    world.enrol("b", "pod");
    world.add_secret("b", "never used");
    world.must("rita", Command::RegisterAgent(agent_spec("template")));
    world.must("rita", Command::PutIdentityProvider(identity_provider()));
    let claims = [("owner_id", "7"), ("repository_id", "42")];
    world.show_token("a token", &claims, "job").unwrap();
    world.must("rob", Command::Suspend(agent("repo-42")));
    world.must("rita", Command::RemoveAgent(agent_id("repo-42")));
    world.must(
        "rita",
        Command::RemoveIdentityProvider(identity_provider().name),
    );
    world.must("rita", Command::KeepPublicKey(b"b"[..].into()));
    let audience = "files".parse().unwrap();
    let algorithm = Some(Algorithm::Es256);
    world.must(
        "rita",
        Command::PutAudience {
            audience,
            algorithm,
            status_list: Some(true),
            agent: None,
            introspection: Default::default(),
            token_rules: Default::default(),
        },
    );
    let key = peer_key(50).public().clone();
    let node = NodeNumber(1);
    world.must("node:1", Command::OfferIssuingCa { node, key });
    let certification = certification(vec![]);
    world.must("root", Command::CertifyIssuingCas(certification));
    world.must(
        "root",
        Command::PutTrustDomain(trust_domain("other.example")),
    );
    let put_at = world.state.revision();
    let renewed = renewal("other.example", put_at, Ok(bundle(1)));
    world.must("node:1", renewed);
    world.must("root", Command::PutGateway(gateway::gateway_spec("g")));
    world.must("root", gateway::create("github"));
    world.must("rita", budget::put("a", "github", 100));
    world.must("rita", budget::prices("github", 0, &[("m", 1)]));
    add_people(&mut world);
    world.must("node:1", Command::RaiseFinding(finding("b", 100)));
    world.must("root", Command::OpenEpoch { emergency: true });
    world.open_signing_key(1, 100);
    world.must("node:1", Command::RetireSigningKey(issuer));
    world.pass_ms(61_000);
    world.must("rita", Command::RemoveAgent(agent_id("a")));
    let revoked_at = world
        .state
        .gc_horizon_candidate(world.state.revision())
        .unwrap();
    world.must("node:1", Command::RaiseGcHorizon(revoked_at));
    world.must("node:1", Command::ExpireSigningKey(issuer));
    world.must("root", crate::pools::create());
    for name in ["anna", "ben"] {
        let admin = operator_spec(name, &[Role::Admin]);
        world.must("root", Command::AddOperator(admin));
    }
    let two_person_approval = SettingsChange {
        two_person_approval: Some(true),
        ..SettingsChange::default()
    };
    world.must("root", Command::SetSettings(two_person_approval));
    let waits = operator_spec("eve", &[Role::Auditor]);
    world.must("root", Command::AddOperator(waits));
    world.must("node:1", Command::Tick);
    world
}

/// Adds a person's login key, their share of a budget, and a held call.
fn add_people(world: &mut World) {
    world.must("rita", Command::PutIdentityProvider(people::staff(&["b"])));
    world.log_in(world.person("ann"), "ann").unwrap();
    let ann = Some(world.person("ann"));
    world.must("person:ann", people::start("b", "ann's secret", ann, true));
    world.must("rita", budget::put("each person", "github", 10));
    let report = budget::first_report(world.state.revision(), "ann");
    world.must("service:g", Command::LeaseBudgets(vec![report]));
    let call = people::call(&world.state, &agent_id("b"), None, 1);
    world.must("service:g", Command::HoldCall(call.into()));
    world.must(
        "rob",
        people::reply(world.state.revision(), CallAnswer::Once),
    );
}

#[test]
fn snapshot_and_tail_equal_the_full_log_for_every_table() {
    let world = world_with_all_tables();
    let seen = check_snapshots(&world.log);
    assert_eq!(seen, BTreeSet::from(Table::ALL));
}

#[test]
fn a_log_entry_without_a_command_only_advances_the_revision() {
    let mut world = world_with_all_tables();
    let before = world.state.registry_digest();
    let whole = world.state.digest();
    world.state.take_changed_rows();
    let next = Revision(world.state.revision().0 + 1);
    world.state.advance(next);
    assert_eq!(world.state.revision(), next);
    assert_eq!(world.state.registry_digest(), before);
    assert_ne!(world.state.digest(), whole);
    assert_eq!(world.state.take_changed_rows().len(), 1, "the clock");
    world.state.validate().unwrap();
}

#[test]
fn a_view_rebuilt_from_state_equals_the_view_built_from_events() {
    let world = world_with_all_tables();
    check_view(&world);
}

/// Compares the view built from the state with the one built from the events.
fn check_view(world: &World) {
    let installed = View::new(CLUSTER_ID);
    installed.install(&world.state.view().unwrap()).unwrap();
    // Entries without events advanced the state's revision but not the view's.
    world
        .consumers
        .view
        .publish_revision(world.state.revision());
    assert_eq!(installed.snapshot(), world.consumers.view.snapshot());
    assert_eq!(installed.view_revision(), world.state.view_revision());
}

#[test]
fn omitting_any_row_changes_the_state_digest() {
    let world = world_with_all_tables();
    let digest = world.state.digest();
    for row in world.state.rows() {
        let mut without = State::default();
        let others = world.state.rows().filter(|other| other.key() != row.key());
        others.for_each(|other| without.load_row(other));
        assert_ne!(without.digest(), digest, "{row:?}");
    }
}

#[test]
fn validation_rejects_inconsistent_states() {
    let world = world_with_all_tables();
    let broken = |change: &dyn Fn(&mut State)| {
        let mut state = world.state.clone();
        change(&mut state);
        assert!(load(state.rows()).is_err());
        state.validate().unwrap_err().to_string()
    };
    let mut thief = (**world.state.agent(&agent_id("b")).unwrap()).clone();
    thief.spec.id = agent_id("thief");
    let text = broken(&|state| state.load_row(Row::Agent(thief.clone().into())));
    assert!(text.contains("under a different holder"), "{text}");

    let operator = world.state.operators().next().unwrap();
    thief.spec.keys = operator.keys.iter().copied().collect();
    let text = broken(&|state| state.load_row(Row::Agent(thief.clone().into())));
    assert!(text.contains("under a different holder"), "{text}");

    let twice = Row::Agent(world.state.agent(&agent_id("b")).unwrap().clone());
    let text = load(world.state.rows().chain([twice])).unwrap_err();
    assert!(text.contains("stored twice"), "{text}");

    let issuer = world.state.signing_keys().next().unwrap();
    let mut later = (**issuer).clone();
    later.number = SigningKeyNumber(99);
    let text = broken(&|state| state.load_row(Row::SigningKey(later.clone().into())));
    assert!(text.contains("recorded as its newest"), "{text}");

    let leave = |state: &mut State| {
        for operator in world.state.operators() {
            let mut leaving = (**operator).clone();
            leaving.spec.expires_at = u64::MAX;
            state.load_row(Row::Operator(leaving.into()));
        }
    };
    let text = broken(&leave);
    assert!(
        text.contains("the state has no admin without an expiry date"),
        "{text}"
    );

    let ahead = Revision(10_000);
    let text = broken(&|state| state.load_row(Row::Watermark(agent("b"), ahead)));
    assert!(text.contains("revocation of all tokens"), "{text}");
}

proptest! {
    #![proptest_config(crate::support::histories::config(24))]

    #[test]
    fn random_histories_replay_identically_from_any_snapshot(history in history(30)) {
        let mut world = World::bootstrapped();
        for step in setup_steps().iter().chain(&history) {
            let stamped = step.resolve(&mut world);
            let _ = world.apply(stamped);
        }
        check_snapshots(&world.log);
        check_view(&world);
    }
}

/// Reads all changes that rebuild the view, in pages of `size`.
fn in_parts(state: &State, size: usize) -> Vec<Change> {
    let mut place: Option<ViewCursor> = None;
    let mut all = Vec::new();
    loop {
        let part: Vec<_> = state.view_after(place.as_ref()).take(size).collect();
        let Some((last, _)) = part.last() else {
            // A signing key whose two changes span a page boundary appears twice.
            all.dedup();
            return all;
        };
        place = Some(last.clone());
        all.extend(part.into_iter().map(|(_, change)| change));
    }
}

#[test]
fn reading_the_view_in_pages_equals_reading_it_whole() {
    let mut world = world_with_all_tables();
    world.open_signing_key(1, 200);
    for name in ["alice", "bob"] {
        world.must("rob", Command::RevokeTokens(Subject::Owner(owner(name))));
    }
    let newest = world.open_signing_key(1, 300);
    for number in 0..5 {
        let token = TokenId::new(newest, [number; 12]);
        world.must("rob", Command::RevokeToken { token, agent: None });
    }
    world.must("root", Command::RevokeSigningKey(newest));
    let whole = world.state.view().unwrap().changes;
    assert!(whole.len() > 12, "{whole:?}");
    for size in 2..whole.len() + 2 {
        assert_eq!(in_parts(&world.state, size), whole, "{size} at a time");
    }
}

#[test]
fn state_comparison_requires_an_already_applied_revision() {
    let mut world = World::bootstrapped();
    let at_next = |world: &World, ahead: u64| Command::CompareState {
        at: Revision(world.state.revision().0 + ahead),
        digest: [0; 32],
    };
    let now = at_next(&world, 0);
    world.must("node:1", now);
    // The command's own entry is not applied yet while it is checked.
    let ahead = at_next(&world, 1);
    assert_eq!(world.refused("node:1", ahead), Reason::ComparedAhead);
}
