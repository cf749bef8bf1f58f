//! The cluster's shared ES256 keys: who may hold them, and what a quarantine revokes.

use chancery_authority::{
    Answer, Command, NO_NODE, Promotion, ProvedP256Key, Reason, open_signing_key_message,
};
use chancery_credential::{NodeNumber, P256SigningKey, SigningKeyNumber};

use crate::support::{
    CLUSTER_ID, World, node_spec, peer_key, signing_key,
    standing::{is_open, is_retired, is_revoked},
};

/// A command with which `node` registers an ES256 key: a shared key if `shared` is true, and
/// otherwise a persistent key.
fn registration(world: &World, node: u64, shared: bool) -> Command {
    let seed = u8::try_from(world.state.revision().0).unwrap();
    let (ed25519, p256) = (signing_key(seed.into()), [seed; 32]);
    let p256 = P256SigningKey::from_seed(&p256).unwrap();
    let mut request = world.open_request(node, 100, &ed25519);
    (request.shared, request.persistent) = (shared, !shared);
    request.p256 = Some(ProvedP256Key {
        key: *p256.public(),
        signature: Vec::new(),
    });
    let message = open_signing_key_message(CLUSTER_ID, &request);
    request.peer_signature = peer_key(node).sign(&message);
    request.key_signatures = vec![ed25519.sign(&message).to_vec()];
    request.p256.as_mut().unwrap().signature = p256.sign(&message).to_vec();
    Command::OpenSigningKey(request)
}

fn register(world: &mut World, node: u64, shared: bool) -> u32 {
    match world.must(&format!("node:{node}"), registration(world, node, shared)) {
        Answer::SigningKey(number) => number.0,
        other => panic!("{other:?}"),
    }
}

fn promotion(world: &mut World, node: u64, promotion: Promotion) {
    let node = NodeNumber(node);
    world.must("root", Command::PromoteNode { node, promotion });
}

/// Voters 1 and 2 and read replicas 3 and 4, all running.
fn cluster() -> World {
    let mut world = World::bootstrapped();
    for node in 2..=4 {
        world.must("root", Command::AdmitNode(node_spec(node)));
    }
    promotion(&mut world, 2, Promotion::Voter);
    for node in 1..=4 {
        world.open_signing_key(node, 100);
    }
    world
}

/// Returns [`cluster`] with two shared keys, and the numbers of the released key and of the standby
/// key.
pub fn with_keys() -> (World, u32, u32) {
    let mut world = cluster();
    let (signing, standby) = (register(&mut world, 1, true), register(&mut world, 1, true));
    (world, signing, standby)
}

pub fn keys_for(world: &World, node: u64) -> Vec<u32> {
    let keys = world.state.shared_keys_for(NodeNumber(node));
    keys.iter().map(|key| key.number.0).collect()
}

fn quarantine(world: &mut World, node: u64) {
    world.must("root", Command::RevokeNode(NodeNumber(node)));
}

#[test]
fn a_new_cluster_signs_with_its_first_shared_key_at_once_and_only_voters_get_the_standby() {
    let (mut world, signing, standby) = with_keys();
    assert_eq!(keys_for(&world, 2), [signing, standby]);
    assert_eq!(keys_for(&world, 3), [signing]);
    let record = world.state.signing_key(SigningKeyNumber(signing)).unwrap();
    assert_eq!(record.node, NO_NODE);
    let by_replica = [
        registration(&world, 3, true),
        Command::ReleaseSigningKey(SigningKeyNumber(standby)),
    ];
    for command in by_replica {
        assert_eq!(world.refused("node:3", command), Reason::SharedKeyRefused);
    }
    world.must("root", Command::OpenEpoch { emergency: false });
    let retire = Command::RetireSigningKey(SigningKeyNumber(signing));
    assert_eq!(world.refused("node:3", retire), Reason::SigningKeyActive);
    register(&mut world, 2, true);
    let third_standby = registration(&world, 2, true);
    assert_eq!(
        world.refused("node:2", third_standby),
        Reason::SharedKeyRefused
    );
}

#[test]
fn quarantining_a_replica_revokes_the_shared_keys_it_held_and_puts_the_standby_into_use() {
    let (mut world, previous, signing) = with_keys();
    let standby = register(&mut world, 1, true);
    world.must(
        "node:2",
        Command::ReleaseSigningKey(SigningKeyNumber(signing)),
    );
    world.must(
        "node:2",
        Command::RetireSigningKey(SigningKeyNumber(previous)),
    );
    quarantine(&mut world, 3);
    assert!(is_revoked(&world, previous) && is_revoked(&world, signing));
    assert_eq!(keys_for(&world, 4), [standby]);
    assert!(keys_for(&world, 3).is_empty());

    // A repeated quarantine must not revoke the newly released key. Clients repeat the command
    // until it is applied, and `node remove --compromised` also repeats it.
    quarantine(&mut world, 3);
    assert!(is_open(&world, standby));
}

#[test]
fn quarantining_a_former_voter_revokes_the_standby_keys_that_it_could_have_held() {
    let (mut world, _, seen) = with_keys();
    promotion(&mut world, 3, Promotion::Voter);
    promotion(&mut world, 3, Promotion::Learner);
    let unseen = register(&mut world, 1, true);
    quarantine(&mut world, 3);
    assert!(is_revoked(&world, seen));
    assert_eq!(keys_for(&world, 4), [unseen]);
    quarantine(&mut world, 2);
    assert!(is_revoked(&world, unseen));
    let replacement = register(&mut world, 1, true);
    assert_eq!(keys_for(&world, 4), [replacement]);
}

#[test]
fn an_ordinary_removal_revokes_no_shared_key_but_a_later_quarantine_does() {
    let (mut world, signing, standby) = with_keys();
    for node in [2, 3] {
        let key = node_spec(node).peer_key.thumbprint();
        let node = NodeNumber(node);
        world.must("root", Command::RetireNode(node));
        world.must("root", Command::RemoveNode { node, key });
    }
    assert_eq!(keys_for(&world, 1), [signing, standby]);
    assert!(keys_for(&world, 2).is_empty());
    world.must(
        "node:1",
        Command::ReleaseSigningKey(SigningKeyNumber(standby)),
    );
    quarantine(&mut world, 3);
    assert!(is_revoked(&world, signing));
    assert!(is_open(&world, standby), "released after the replica left");
    quarantine(&mut world, 2);
    assert!(
        is_revoked(&world, standby),
        "the voter held it as a standby"
    );
}

#[test]
fn quarantining_a_node_that_never_ran_revokes_no_shared_key() {
    let (mut world, signing, standby) = with_keys();
    world.must("root", Command::AdmitNode(node_spec(5)));
    quarantine(&mut world, 5);
    assert_eq!(keys_for(&world, 1), [signing, standby]);
}

#[test]
fn read_replicas_register_new_shared_keys_when_all_voters_are_quarantined() {
    let (mut world, ..) = with_keys();
    quarantine(&mut world, 2);
    quarantine(&mut world, 1);
    let (signing, standby) = (register(&mut world, 3, true), register(&mut world, 4, true));
    assert_eq!(keys_for(&world, 3), [signing, standby]);
}

#[test]
fn an_emergency_rotation_retires_the_standbys_too() {
    let (mut world, signing, standby) = with_keys();
    world.must("root", Command::OpenEpoch { emergency: true });
    assert!(is_retired(&world, signing) && is_retired(&world, standby));
}

#[test]
fn an_upgraded_cluster_keeps_per_node_keys_until_a_voter_releases_a_shared_key() {
    let mut world = cluster();
    let persistent = register(&mut world, 3, false);
    let standby = register(&mut world, 1, true);
    assert!(world.state.has_per_node_es256() && keys_for(&world, 3).is_empty());
    let retire = || Command::RetireSigningKey(SigningKeyNumber(persistent));
    assert_eq!(world.refused("node:1", retire()), Reason::SigningKeyActive);
    world.must(
        "node:1",
        Command::ReleaseSigningKey(SigningKeyNumber(standby)),
    );
    assert!(!world.state.has_per_node_es256());
    world.must("node:1", retire());
    assert!(is_retired(&world, persistent));
}
