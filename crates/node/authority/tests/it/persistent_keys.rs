//! Persistent signing keys of single nodes, which the log of a cluster at version 26 may register.

use crate::support::{
    CLUSTER_ID, World, node_spec, peer_key, signing_key,
    standing::{is_open, is_retired, is_revoked},
};
use chancery_authority::{
    Answer, Command, MAX_LIVE_EPOCHS, PERSISTENT_KEY_LIFETIME_MS, ProvedP256Key, Reason,
    open_signing_key_message,
};
use chancery_credential::{EpochNumber, NodeNumber, P256SigningKey, SigningKeyNumber};

fn register_persistent_key(world: &mut World, process: u64) -> u32 {
    let seed = u8::try_from(world.state.revision().0).unwrap();
    let (signing, second) = (signing_key(seed.into()), [seed; 32]);
    let second = P256SigningKey::from_seed(&second).unwrap();
    let mut request = world.open_request(1, process, &signing);
    request.persistent = true;
    request.p256 = Some(ProvedP256Key {
        key: *second.public(),
        signature: Vec::new(),
    });
    let message = open_signing_key_message(CLUSTER_ID, &request);
    request.peer_signature = peer_key(1).sign(&message);
    request.key_signatures = vec![signing.sign(&message).to_vec()];
    let proved = request.p256.as_mut().unwrap();
    proved.signature = second.sign(&message).to_vec();
    match world.must("node:1", Command::OpenSigningKey(request)) {
        Answer::SigningKey(number) => number.0,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_persistent_signing_key_survives_restarts_and_new_epochs() {
    let mut world = World::bootstrapped();
    let early = {
        let mut request = world.open_request(1, 100, &signing_key(1));
        request.persistent = true;
        Command::OpenSigningKey(request)
    };
    let no_key = world.refused("node:1", early);
    assert_eq!(no_key, Reason::PublicKeyCount, "it signs by ES256");

    let ordinary = world.open_signing_key(1, 100).0;
    let persistent = register_persistent_key(&mut world, 100);
    assert!(is_open(&world, ordinary), "each has its own tokens");
    world.open_signing_key(1, 200);
    assert!(is_retired(&world, ordinary) && is_open(&world, persistent));
    for _ in 0..MAX_LIVE_EPOCHS - 1 {
        world.must("root", Command::OpenEpoch { emergency: false });
        world.open_signing_key(1, 200);
    }
    assert!(is_open(&world, persistent));
    let node = NodeNumber(1);
    assert_eq!(world.state.current_signing_key(node).unwrap().process, 200);

    // A second persistent key can be active beside the first. A third retires the first.
    let next = register_persistent_key(&mut world, 200);
    assert!(is_open(&world, persistent) && is_open(&world, next));
    let third = register_persistent_key(&mut world, 200);
    assert!(is_retired(&world, persistent) && is_open(&world, next) && is_open(&world, third));
}

#[test]
fn other_nodes_can_retire_a_persistent_key_only_after_its_lifetime() {
    let mut world = World::bootstrapped();
    world.must("root", Command::AdmitNode(node_spec(2)));
    let persistent = register_persistent_key(&mut world, 100);
    world.must("root", Command::OpenEpoch { emergency: false });
    let retire = || Command::RetireSigningKey(SigningKeyNumber(persistent));
    assert_eq!(world.refused("node:2", retire()), Reason::SigningKeyActive);
    world.pass_ms(PERSISTENT_KEY_LIFETIME_MS);
    world.must("node:2", Command::Tick);
    world.must("node:2", retire());
    assert!(is_retired(&world, persistent));
}

#[test]
fn an_emergency_rotation_retires_all_persistent_keys() {
    for emergency in [
        Command::OpenEpoch { emergency: true },
        Command::RevokeEpoch(EpochNumber(2)),
    ] {
        let mut world = World::bootstrapped();
        let persistent = register_persistent_key(&mut world, 100);
        world.must("root", Command::OpenEpoch { emergency: false });
        assert!(is_open(&world, persistent));
        world.must("root", emergency);
        assert!(is_retired(&world, persistent));
    }
}

#[test]
fn a_revoked_or_removed_node_loses_its_persistent_keys() {
    for (command, is_gone) in [
        (
            Command::RevokeNode(NodeNumber(1)),
            is_revoked as fn(&World, u32) -> bool,
        ),
        (Command::RetireNode(NodeNumber(1)), is_retired),
    ] {
        let mut world = World::bootstrapped();
        let persistent = register_persistent_key(&mut world, 100);
        world.must("root", command);
        assert!(is_gone(&world, persistent));
    }
}
