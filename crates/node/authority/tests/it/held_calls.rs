//! Calls that wait for approval: who answers, what an answer allows, and what voids it.

use chancery_authority::{
    CallAnswer::{For, No, Once},
    CallSpec, CallState, Command, MAX_HELD_CALLS_OF_RUN, OperatorSpec, Reason, Role,
    SettingsChange,
};
use chancery_credential::{ClusterId, InstanceNumber, Revision, Subject};

use crate::support::{
    World, agent, agent_id, agent_spec, gateway, operator_spec, owner,
    people::{call, claim, person_id, reply},
    set,
};

const MINUTE_MS: u64 = 60_000;
const GATEWAY: &str = "service:g";

fn spec(world: &World, run: InstanceNumber, digest: u8) -> CallSpec {
    call(&world.state, &agent_id("a"), Some(run), digest)
}

fn hold(world: &mut World, spec: &CallSpec) -> Revision {
    world.must(GATEWAY, Command::HoldCall(spec.clone().into()));
    world.state.held_call_for(spec).unwrap().number
}

fn state_of(world: &World, number: Revision) -> Option<CallState> {
    world.state.held_call(number).map(|it| it.state)
}

/// A pending call of Ann's isolated run.
fn pending() -> (World, InstanceNumber, CallSpec, Revision) {
    let mut world = World::with_people();
    let run = world.run("person:ann", "run", true);
    let spec = spec(&world, run, 1);
    let number = hold(&mut world, &spec);
    (world, run, spec, number)
}

#[test]
fn a_call_that_is_approved_once_has_one_holder_at_a_time() {
    let (mut world, _, spec, number) = pending();
    let changed = Reason::HeldCallChanged;
    assert_eq!(world.refused(GATEWAY, claim(number, 1, false)), changed);
    world.must("person:ann", reply(number, Once));
    for _ in 0..2 {
        world.must(GATEWAY, claim(number, 1, false));
    }
    for release in [false, true] {
        assert_eq!(world.refused(GATEWAY, claim(number, 2, release)), changed);
    }
    world.must(GATEWAY, claim(number, 1, true));
    world.must(GATEWAY, claim(number, 2, false));
    world.must("rob", reply(number, No));
    assert_eq!(world.refused(GATEWAY, claim(number, 2, true)), changed);
    assert_eq!(
        hold(&mut world, &spec),
        number,
        "a retry is not a new request"
    );
    world.pass_ms(10 * MINUTE_MS + 1);
    world.must("node:1", Command::Tick);
    assert_ne!(hold(&mut world, &spec), number);
}

#[test]
fn returning_a_claim_neither_extends_nor_shortens_the_approval() {
    let (mut world, _, _, number) = pending();
    world.must("person:ann", reply(number, Once));
    for (holder, minutes) in [(1, 20), (2, 9), (3, 2)] {
        world.must(GATEWAY, claim(number, holder, false));
        world.must(GATEWAY, claim(number, holder, true));
        world.pass_ms(minutes * MINUTE_MS);
    }
    assert_eq!(
        world.refused(GATEWAY, claim(number, 4, false)),
        Reason::HeldCallUnknown
    );
}

#[test]
fn an_approval_expires_while_the_cluster_is_stopped() {
    for answer in [Once, For(30 * MINUTE_MS)] {
        let (mut world, _, spec, number) = pending();
        world.must("person:ann", reply(number, answer));
        world.wall_clock_ms = Some(world.now_ms + 31 * MINUTE_MS);
        world.must("node:1", Command::Tick);
        assert_eq!(world.state.held_call_for(&spec), None);
    }
}

#[test]
fn a_declined_call_is_not_raised_again_and_a_request_expires() {
    let (mut world, run, declined, number) = pending();
    world.must("person:ann", reply(number, No));
    assert_eq!(hold(&mut world, &declined), number);
    let reason = world.refused("rob", reply(number, Once));
    assert_eq!(reason, Reason::HeldCallChanged);
    let unanswered = spec(&world, run, 2);
    let number = hold(&mut world, &unanswered);
    world.pass_ms(60 * MINUTE_MS);
    let reason = world.refused("rob", reply(number, Once));
    assert_eq!(reason, Reason::HeldCallUnknown);
}

#[test]
fn an_approval_for_a_time_covers_one_scope_of_one_run() {
    let (mut world, run, _, number) = pending();
    let other_run = world.run("person:ann", "another run", true);
    for ms in [MINUTE_MS - 1, 240 * MINUTE_MS + 1] {
        let reason = world.refused("person:ann", reply(number, For(ms)));
        assert_eq!(reason, Reason::HeldCallInvalid);
    }
    world.must("person:ann", reply(number, For(5 * MINUTE_MS)));
    let covers = |world: &World, run, digest| {
        let found = world.state.held_call_for(&spec(world, run, digest));
        found.is_some()
    };
    assert!(covers(&world, run, 2));
    assert!(!covers(&world, run, 200) && !covers(&world, other_run, 1));
    world.pass_ms(5 * MINUTE_MS);
    world.must("node:1", Command::Tick);
    assert!(!covers(&world, run, 2));
}

#[test]
fn a_request_for_another_commit_supersedes_an_unclaimed_approval() {
    let (mut world, run, first, number) = pending();
    world.must("person:ann", reply(number, Once));
    let newer = CallSpec {
        supersedes: true,
        ..spec(&world, run, 2)
    };
    hold(&mut world, &newer);
    let reason = world.refused(GATEWAY, claim(number, 1, false));
    assert_eq!(reason, Reason::HeldCallChanged);
    let again = hold(&mut world, &first);
    assert_eq!(state_of(&world, again), Some(CallState::Pending));
}

#[test]
fn only_the_person_and_the_agents_operators_answer() {
    let (mut world, _, _, number) = pending();
    for (name, team) in [("tina", "alice"), ("tom", "bob")] {
        let spec = OperatorSpec {
            owners: vec![owner(team)],
            ..operator_spec(name, &[Role::Responder])
        };
        world.must("root", Command::AddOperator(spec));
    }
    for name in ["person:bea", "tom", "ada", "root", "agent:a", GATEWAY] {
        for answer in [Once, No] {
            world.refused(name, reply(number, answer));
        }
    }
    world.must("tina", reply(number, Once));

    // Bob's agent has delegated to alice's, and may be the one that needs approval.
    let mut bobs = agent_spec("c");
    bobs.terms_mut().owners = [owner("bob")].into();
    world.must("rita", Command::RegisterAgent(bobs));
    let delegated = CallSpec {
        actors: vec![agent_id("a")],
        ..call(&world.state, &agent_id("c"), None, 1)
    };
    let number = hold(&mut world, &delegated);
    world.refused("tina", reply(number, Once));
    world.must("tina", reply(number, No));
}

#[test]
fn nobody_approves_with_a_key_that_an_agent_may_have_read() {
    let (mut world, _, _, of_isolated) = pending();
    let [anns, ritas] = ["person:ann", "rita"].map(|actor| {
        let run = world.run(actor, &format!("{actor}'s run"), false);
        let spec = spec(&world, run, 1);
        hold(&mut world, &spec)
    });
    for (actor, number, reason) in [
        ("person:ann", anns, Reason::RunNotIsolated),
        ("rita", ritas, Reason::RunNotIsolated),
        ("person:ann", of_isolated, Reason::LoginExposed),
    ] {
        assert_eq!(world.refused(actor, reply(number, Once)), reason);
    }
    world.must("rita", reply(ritas, No));
    let change = SettingsChange {
        unisolated_self_approval: Some(true),
        ..SettingsChange::default()
    };
    world.must("root", Command::SetSettings(change));
    world.must("person:ann", reply(anns, Once));
}

#[test]
fn stopping_anything_in_the_token_voids_an_approval_for_good() {
    let run = pending().1;
    for subject in [
        agent("a"),
        Subject::Agent(person_id("ann")),
        Subject::Owner(owner("alice")),
        Subject::GrantSet(set("base")),
        run.subject(),
        Subject::Everything,
    ] {
        let (mut world, _, spec, number) = pending();
        world.must("person:ann", reply(number, Once));
        world.must("rob", Command::Suspend(subject.clone()));
        let late = Command::HoldCall(spec.into());
        assert_eq!(world.refused(GATEWAY, late), Reason::ActorSuspended);
        world.must("rob", Command::Resume(subject.clone()));
        assert_eq!(state_of(&world, number), None, "{subject}");
    }
}

#[test]
fn a_change_of_policy_or_a_restore_voids_an_approval() {
    let narrow = Command::PutGrantSet {
        name: set("base"),
        grants: Vec::new(),
        keep_tokens: false,
    };
    for change in [
        Some(("rita", narrow)),
        Some(("root", gateway::remove("pay"))),
        None,
    ] {
        let (mut world, _, _, number) = pending();
        world.must("person:ann", reply(number, Once));
        let cluster_id = ClusterId {
            generation: 2,
            random: 9,
        };
        if let Some((actor, command)) = change {
            world.must(actor, command);
        } else {
            world.state.succeed(cluster_id, None).unwrap();
        }
        assert_eq!(state_of(&world, number), None);
    }
}

#[test]
fn a_run_that_floods_its_queue_hinders_no_other_run_and_no_suspension() {
    let (mut world, run, _, _) = pending();
    for digest in 2..=u8::try_from(MAX_HELD_CALLS_OF_RUN).unwrap() {
        let spec = spec(&world, run, digest);
        hold(&mut world, &spec);
    }
    let more = Command::HoldCall(spec(&world, run, 99).into());
    assert_eq!(world.refused(GATEWAY, more), Reason::HeldCallsFull);
    let other = world.run("person:ann", "another run", true);
    let other = spec(&world, other, 1);
    let other = hold(&mut world, &other);
    world.must("rob", Command::Suspend(run.subject()));
    let left: Vec<_> = world.state.held_calls_after(Revision(0)).collect();
    assert_eq!(Vec::from_iter(left.iter().map(|it| it.number)), [other]);
}

#[test]
fn an_approval_for_one_tenant_does_not_cover_another() {
    for answer in [Once, For(5 * MINUTE_MS)] {
        let (mut world, _, plain, _) = pending();
        let [acme, globex] = ["acme", "globex"].map(|name| {
            let (name, mut spec) = (crate::support::owner(name), plain.clone());
            spec.owners.push(name.clone());
            world.must(
                "rita",
                Command::AddOwner {
                    name,
                    description: String::new(),
                    is_tenant: true,
                },
            );
            spec
        });
        let number = hold(&mut world, &acme);
        world.must("person:ann", reply(number, answer));
        assert_eq!(world.state.held_call_for(&acme).unwrap().number, number);
        assert_eq!(world.state.held_call_for(&globex), None);
        assert_eq!(
            world.state.held_call_for(&plain).unwrap().state,
            CallState::Pending
        );
    }
}
