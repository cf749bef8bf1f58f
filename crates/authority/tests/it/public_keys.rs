//! The public halves of registered keys.

use crate::support::{World, agent_id, agent_spec, key};
use chancery_authority::{CLUSTER_VERSION, Command, Reason};

/// In these tests the name of a key is its public half.
fn keep(name: &str) -> Command {
    Command::KeepPublicKey(name.as_bytes().into())
}

#[test]
fn a_public_key_is_kept_for_as_long_as_somebody_has_the_key() {
    let mut world = World::with_owners_and_set();
    world.must("rita", Command::RegisterAgent(agent_spec("a")));
    assert_eq!(world.refused("rita", keep("a")), Reason::VersionTooLow);
    world.must("root", Command::RaiseVersion(CLUSTER_VERSION));
    for _ in 0..2 {
        world.must("rita", keep("a"));
    }
    let kept = |world: &World| (world.state.public_key(&key("a"))).map(|it| it.spki.to_vec());
    assert_eq!(kept(&world), Some(b"a".to_vec()));

    // Operators prove their keys in handshakes alone.
    for nobody_here in ["unknown", "root"] {
        let refused = world.refused("rita", keep(nobody_here));
        assert_eq!(refused, Reason::KeyNotRegistered, "{nobody_here}");
    }
    world.must("rita", Command::RemoveAgent(agent_id("a")));
    assert_eq!(kept(&world), None);
}
