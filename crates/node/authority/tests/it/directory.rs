//! The directory, in which callers and mints are looked up.

use crate::support::histories::{KEYS, OWNERS, SETS, config, history, setup_steps};
use crate::support::{
    START_MS, World, agent, agent_id, agent_spec, key, operator_spec, owner, peer_key, principal,
    service_spec, set,
};
use chancery_authority::{AccessDenial, Command, Directory, Principal, Role};
use chancery_credential::Subject;
use proptest::prelude::*;

const NOW_S: u64 = START_MS / 1_000;

fn world() -> World {
    let mut world = World::with_owners_and_set();
    world.must("rita", Command::RegisterAgent(agent_spec("a")));
    world.must("rita", Command::AddService(service_spec("s")));
    world
}

#[test]
fn principals_are_found_by_their_keys() {
    let world = world();
    let directory = &world.consumers.directory;
    let principal_of = |name: &str| directory.principal(&key(name)).unwrap();
    assert!(matches!(principal_of("a"), Principal::Agent(it) if it.record.id == agent_id("a")));
    for (name, is_admin) in [("root", true), ("rita", false)] {
        let Principal::Operator(operator) = principal_of(name) else {
            panic!("{name} is no operator");
        };
        assert_eq!(operator.name, principal(name));
        assert_eq!(operator.roles.contains(Role::Admin), is_admin);
    }
    assert_eq!(principal_of("s").audiences().len(), 1);
    assert_eq!(directory.principal(&key("stranger")), None);
    let peer = peer_key(1).public().thumbprint();
    assert_eq!(directory.principal(&peer), None, "nodes are no callers");
}

#[test]
fn no_key_is_authorized_before_the_cluster_is_created() {
    let directory = Directory::new();
    assert_eq!(
        directory.active_principal(&key("root"), 0),
        Err(AccessDenial::Unknown)
    );
    assert!(directory.settings().is_none());
}

#[test]
fn suspension_or_removal_denies_a_key_and_raises_the_authorization_generation() {
    let mut world = world();
    let standing = |world: &World, name: &str| {
        let standing = world
            .consumers
            .directory
            .active_principal(&key(name), NOW_S);
        standing
            .map(|_| ())
            .map_err(|refusal| refusal.code().as_str())
    };
    let generation = |world: &World| world.consumers.directory.authorization_generation();
    let mut last = generation(&world);
    let mut rose = |world: &World| {
        let now = generation(world);
        std::mem::replace(&mut last, now) < now
    };
    for (subject, code) in [
        (agent("a"), "AGENT_SUSPENDED"),
        (Subject::Owner(owner("alice")), "OWNER_SUSPENDED"),
    ] {
        world.must("rob", Command::Suspend(subject.clone()));
        assert_eq!(standing(&world, "a"), Err(code));
        assert!(rose(&world));
        world.must("rob", Command::Resume(subject));
        assert_eq!(standing(&world, "a"), Ok(()));
        assert!(!rose(&world), "nobody lost anything");
    }
    world.must("rita", Command::RegisterAgent(agent_spec("b")));
    assert!(!rose(&world));
    world.must("rita", Command::RemoveAgent(agent_id("a")));
    assert_eq!(standing(&world, "a"), Err("UNKNOWN_KEY"));
    assert!(rose(&world));
    world.must("root", Command::RemoveOperator(principal("ada")));
    assert_eq!(standing(&world, "ada"), Err("UNKNOWN_KEY"));
    assert!(rose(&world));
    world.must("rita", Command::RemoveService(principal("s")));
    assert_eq!(standing(&world, "s"), Err("UNKNOWN_KEY"));
    assert!(rose(&world));
}

#[test]
fn a_principal_loses_authorization_when_its_registration_expires() {
    let mut world = world();
    let mut visitor = operator_spec("visitor", &[Role::Auditor]);
    visitor.expires_at = NOW_S + 10;
    world.must("root", Command::AddOperator(visitor));
    let directory = &world.consumers.directory;
    let standing = |now_s| {
        directory
            .active_principal(&key("visitor"), now_s)
            .map(|_| ())
    };
    assert_eq!(standing(NOW_S + 9), Ok(()));
    assert_eq!(standing(NOW_S + 10), Err(AccessDenial::Expired));
    assert!(directory.active_principal(&key("root"), u64::MAX).is_ok());
}

/// Every lookup in a directory, for all names in the random histories.
fn answers(directory: &Directory) -> Vec<String> {
    let keys = KEYS.into_iter().chain(["rita", "rob", "ada", "s"]);
    let principals = keys.map(|name| format!("{:?}", directory.principal(&key(name))));
    let owners = OWNERS.map(|name| format!("{:?}", directory.owner(&owner(name))));
    let sets = SETS.map(|name| format!("{:?}", directory.grant_set(&set(name))));
    principals
        .chain(owners)
        .chain(sets)
        .chain([
            format!("{}", directory.everything_suspended()),
            format!("{:?}", directory.settings()),
        ])
        .collect()
}

proptest! {
    #![proptest_config(config(32))]

    /// After every command, the incrementally updated directory equals one rebuilt from the state.
    #[test]
    fn incremental_publication_matches_a_full_rebuild(history in history(50)) {
        let mut world = World::bootstrapped();
        for step in setup_steps().iter().chain(&history) {
            let stamped = step.resolve(&mut world);
            let _ = world.apply(stamped);
            let whole = Directory::new();
            whole.replace(&world.state);
            prop_assert_eq!(answers(&world.consumers.directory), answers(&whole));
        }
    }
}

#[test]
fn concurrent_lookups_never_return_a_principal_that_lacks_the_key() {
    let mut world = world();
    let directory = std::sync::Arc::new(Directory::new());
    directory.replace(&world.state);
    let stop = std::sync::atomic::AtomicBool::new(false);
    std::thread::scope(|scope| {
        let looking = scope.spawn(|| {
            let mut seen = 0_u64;
            while !stop.load(std::sync::atomic::Ordering::Relaxed) {
                if let Some(principal) = directory.principal(&key("shared")) {
                    let Principal::Agent(agent) = principal else {
                        panic!("{principal:?}");
                    };
                    assert!(agent.record.keys.contains(&key("shared")), "{agent:?}");
                    seen += 1;
                }
            }
            seen
        });
        // The key moves back and forth between two agents.
        for round in 0..200 {
            let (with, without) = if round % 2 == 0 {
                ("a", "b")
            } else {
                ("b", "a")
            };
            for (name, extra) in [(without, None), (with, Some(key("shared")))] {
                let mut spec = agent_spec(name);
                spec.keys = spec.keys.iter().copied().chain(extra).collect();
                let command = match world.state.agent(&spec.id) {
                    Some(_) => Command::UpdateAgent {
                        spec,
                        keep_tokens: true,
                        changed_at: None,
                    },
                    None => Command::RegisterAgent(spec),
                };
                let events = world.by("rita", command).unwrap();
                directory.publish(&world.state, &events);
            }
        }
        stop.store(true, std::sync::atomic::Ordering::Relaxed);
        looking.join().unwrap();
    });
}
