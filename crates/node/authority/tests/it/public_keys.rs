//! The public halves of registered keys.

use crate::support::{World, agent_id, agent_spec, key};
use chancery_authority::{Command, Reason};

/// A command that stores a public key. These tests use a key's name as its bytes.
fn keep(name: &str) -> Command {
    Command::KeepPublicKey(name.as_bytes().into())
}

#[test]
fn a_public_key_is_stored_only_while_its_thumbprint_is_registered() {
    let mut world = World::with_owners_and_set();
    world.must("rita", Command::RegisterAgent(agent_spec("a")));
    for _ in 0..2 {
        world.must("rita", keep("a"));
    }
    let kept = |world: &World| (world.state.public_key(&key("a"))).map(|it| it.spki.to_vec());
    assert_eq!(kept(&world), Some(b"a".to_vec()));

    // Operators authenticate only by TLS, so their public keys are not stored.
    for nobody_here in ["unknown", "root"] {
        let refused = world.refused("rita", keep(nobody_here));
        assert_eq!(refused, Reason::KeyNotRegistered, "{nobody_here}");
    }
    world.must("rita", Command::RemoveAgent(agent_id("a")));
    assert_eq!(kept(&world), None);
}
