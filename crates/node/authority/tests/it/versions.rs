//! The version at which a cluster starts, and raising it.

use chancery_authority::{Bootstrap, CLUSTER_VERSION, Command, Event, MIN_CLUSTER_VERSION, Reason};

use crate::support::{START_MS, World, bootstrap, owner};

/// The digests of the state in release 0.12.0 after each of the first three entries of its log.
const RELEASED_DIGESTS: [&str; 3] = [
    "450db922fbda029fd33f2b15a528e3d99a55d02e2feb7f766f16ac451b46b7d4",
    "4e12e5c267f8eea7ff86cb52381e9ef4e6b69f569781c9b6cb3a6f5da20c217b",
    "0ed4626f8ad14d0945b1d86c1b35bc924aea8aa254f355b712b93668b8972cca",
];

fn created_at(version: Option<u32>) -> Result<World, Reason> {
    let mut world = World::before_bootstrap();
    let outcome = world.bootstrap(Bootstrap {
        version,
        ..bootstrap()
    });
    outcome.map(|_| world).map_err(|it| it.reason())
}

#[test]
fn a_new_cluster_starts_at_its_version_with_a_wall_clock() {
    for version in [MIN_CLUSTER_VERSION, CLUSTER_VERSION] {
        let state = created_at(Some(version)).unwrap().state;
        assert_eq!(state.version(), version);
        assert!(state.has_wall_clock());
        assert_eq!(state.wall_clock_ms(), START_MS);
    }
    for version in [MIN_CLUSTER_VERSION - 1, CLUSTER_VERSION + 1] {
        assert_eq!(
            created_at(Some(version)).err(),
            Some(Reason::VersionUnknown)
        );
    }
}

#[test]
fn the_log_of_a_cluster_that_the_previous_release_created_gives_that_releases_states() {
    let mut world = created_at(None).unwrap();
    let digest = |world: &World| -> String {
        world.state.validate().unwrap();
        world.state.digest().map(|it| format!("{it:02x}")).concat()
    };
    let mut digests = vec![digest(&world)];
    for command in [Command::Tick, Command::RaiseVersion(MIN_CLUSTER_VERSION)] {
        world.pass_ms(1_500);
        world.must("node:1", command);
        digests.push(digest(&world));
    }
    assert_eq!(digests, RELEASED_DIGESTS);
}

#[test]
fn raising_the_version_is_idempotent_and_rejects_unknown_versions() {
    let mut world = created_at(Some(MIN_CLUSTER_VERSION)).unwrap();
    let raised = world.by("root", Command::RaiseVersion(CLUSTER_VERSION));
    assert!(raised.unwrap().contains(&Event::AuthorizationLost));
    assert_eq!(world.state.version(), CLUSTER_VERSION);
    let digest = world.state.registry_digest();
    for version in [CLUSTER_VERSION, MIN_CLUSTER_VERSION] {
        let again = world.by("root", Command::RaiseVersion(version));
        assert!(!again.unwrap().contains(&Event::AuthorizationLost));
    }
    assert_eq!(world.state.registry_digest(), digest);
    let next = Command::RaiseVersion(CLUSTER_VERSION + 1);
    assert_eq!(world.refused("root", next), Reason::VersionUnknown);
}

#[test]
fn a_retry_is_recognized_across_a_version_raise() {
    let mut world = created_at(Some(MIN_CLUSTER_VERSION)).unwrap();
    let add = Command::AddOwner {
        name: owner("alice"),
        description: String::new(),
        is_tenant: false,
    };
    let first = world.through(1, "rita", add);
    let answered = world.apply(first.clone()).unwrap();
    world.must("root", Command::RaiseVersion(CLUSTER_VERSION));
    assert_eq!(world.apply(first).unwrap().last(), answered.last());
}
