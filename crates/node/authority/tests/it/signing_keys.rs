//! Registering, retiring, expiring and revoking signing keys and epochs.

use crate::support::{
    World, node_spec, signing_key,
    standing::{is_open, is_retired, is_revoked, status},
};
use chancery_authority::{Answer, Command, Event, MAX_LIVE_EPOCHS, MAX_NODE_SIGNING_KEYS, Reason};
use chancery_credential::{EpochNumber, NodeNumber, Revision, SigningKeyNumber, TokenId};
use chancery_revocation::Change;

#[test]
fn a_restart_retires_the_signing_keys_of_the_previous_process() {
    let mut world = World::bootstrapped();
    world.open_signing_key(1, 100);
    world.must("root", Command::OpenEpoch { emergency: false });
    world.open_signing_key(1, 100);
    assert!(
        is_open(&world, 1) && is_open(&world, 2),
        "one process, in a rotation"
    );

    let restart = world.open_signing_key(1, 200);
    assert_eq!(restart, SigningKeyNumber(3));
    assert!(
        is_retired(&world, 1) && is_retired(&world, 2),
        "its keys died with it"
    );
    assert!(is_open(&world, 3));
}

#[test]
fn a_process_has_one_active_signing_key_per_epoch() {
    let mut world = World::bootstrapped();
    world.open_signing_key(1, 100);
    world.open_signing_key(1, 100);
    assert!(is_retired(&world, 1) && is_open(&world, 2));
}

#[test]
fn a_delayed_key_registration_from_a_dead_process_has_no_lasting_effect() {
    let mut world = World::bootstrapped();
    let late = world.open_request(1, 100, &signing_key(1));
    world.open_signing_key(1, 200);
    let reason = world.refused("node:1", Command::OpenSigningKey(late));
    assert_eq!(reason, Reason::PreviousNotNewest);

    // The opposite order: the delayed request arrives first, and the new process then registers its
    // key.
    let mut world = World::bootstrapped();
    let late = world.open_request(1, 100, &signing_key(1));
    let living = world.open_request(1, 200, &signing_key(2));
    world.must("node:1", Command::OpenSigningKey(late));
    let reason = world.refused("node:1", Command::OpenSigningKey(living));
    assert_eq!(reason, Reason::PreviousNotNewest);
    let again = world.open_request(1, 200, &signing_key(2));
    world.must("node:1", Command::OpenSigningKey(again));
    assert!(is_retired(&world, 1) && is_open(&world, 2));
}

#[test]
fn a_key_registration_must_name_the_previous_key_even_if_it_expired() {
    let mut world = World::bootstrapped();
    let number = world.open_signing_key(1, 100);
    world.must("node:1", Command::RetireSigningKey(number));
    world.must("node:1", Command::ExpireSigningKey(number));
    let node = NodeNumber(1);
    let key = signing_key(77);
    let forgetful = World::proved(node, EpochNumber(1), 200, None, &key);
    let reason = world.refused("node:1", Command::OpenSigningKey(forgetful));
    assert_eq!(reason, Reason::PreviousNotNewest);
    let next = world.open_signing_key(1, 200);
    assert_eq!(next, SigningKeyNumber(2), "no number comes twice");
}

#[test]
fn a_tampered_signing_key_registration_is_rejected() {
    let mut world = World::bootstrapped();
    let signing = signing_key(1);
    let proved = world.open_request(1, 100, &signing);
    let refused = |world: &mut World, change: &dyn Fn(&mut chancery_authority::OpenSigningKey)| {
        let mut request = proved.clone();
        change(&mut request);
        world.refused("node:1", Command::OpenSigningKey(request))
    };
    let other = signing_key(2).public();
    let wrong = [
        refused(&mut world, &|request| request.process += 1),
        refused(&mut world, &|request| request.peer_signature = vec![]),
        refused(&mut world, &|request| request.peer_signature[8] ^= 1),
        refused(&mut world, &|request| request.keys = vec![other]),
    ];
    assert_eq!(wrong, [Reason::PeerProofWrong; 4]);
    let wrong = [
        refused(&mut world, &|request| request.key_signatures[0][0] ^= 1),
        refused(&mut world, &|request| request.key_signatures[0].push(0)),
    ];
    assert_eq!(wrong, [Reason::KeyProofWrong; 2]);
    let wrong = [
        refused(&mut world, &|request| request.keys.clear()),
        refused(&mut world, &|request| request.keys.push(other)),
        refused(&mut world, &|request| request.key_signatures.clear()),
    ];
    assert_eq!(wrong, [Reason::PublicKeyCount; 3]);
    let wrong = refused(&mut world, &|request| request.epoch = EpochNumber(2));
    assert_eq!(wrong, Reason::EpochNotNewest);
    let wrong = refused(&mut world, &|request| {
        request.previous = Some(SigningKeyNumber(1))
    });
    assert_eq!(wrong, Reason::PreviousNotNewest);
    world.must("node:1", Command::OpenSigningKey(proved));
}

#[test]
fn a_node_can_register_signing_keys_only_for_itself() {
    let mut world = World::bootstrapped();
    world.must("root", Command::AdmitNode(node_spec(2)));
    let request = world.open_request(1, 100, &signing_key(1));
    let reason = world.refused("node:2", Command::OpenSigningKey(request.clone()));
    assert_eq!(reason, Reason::NotYourNode);
    // The node's own request is also rejected if it arrives through another node.
    let (actor, key) = World::actor("node:1");
    let mut forwarded = world.stamped(actor, key, Command::OpenSigningKey(request));
    forwarded.meta.via = NodeNumber(2);
    let rejection = world.apply(forwarded).unwrap_err();
    assert_eq!(rejection.reason(), Reason::NotYourNode);
}

#[test]
fn check_only_retiring_and_quarantined_nodes_cannot_register_a_signing_key() {
    let mut world = World::bootstrapped();
    let mut checker = node_spec(2);
    checker.check_only = true;
    world.must("root", Command::AdmitNode(checker));
    let request = world.open_request(2, 100, &signing_key(1));
    let reason = world.refused("node:2", Command::OpenSigningKey(request));
    assert_eq!(reason, Reason::NodeCheckOnly);

    world.open_signing_key(1, 100);
    world.must("root", Command::RetireNode(NodeNumber(1)));
    assert!(is_retired(&world, 1));
    let request = world.open_request(1, 100, &signing_key(2));
    let reason = world.refused("node:1", Command::OpenSigningKey(request.clone()));
    assert_eq!(reason, Reason::NodeRetiring);
    world.must("root", Command::RevokeNode(NodeNumber(1)));
    assert!(is_revoked(&world, 1));
    let reason = world.refused("node:1", Command::OpenSigningKey(request.clone()));
    assert_eq!(reason, Reason::NodeQuarantined);
    world.readmit(1);
    assert!(is_revoked(&world, 1), "readmitting revives no issuer");
    world.open_signing_key(1, 100);
}

#[test]
fn a_key_registration_signed_with_a_readmitted_nodes_old_peer_key_is_rejected() {
    let mut world = World::bootstrapped();
    world.open_signing_key(1, 100);
    // A thief had the node sign this request, and sends it later.
    let kept_back = world.open_request(1, 666, &signing_key(900));
    world.must("root", Command::RevokeNode(NodeNumber(1)));
    world.readmit(1);
    let reason = world.refused("node:1", Command::OpenSigningKey(kept_back));
    assert_eq!(reason, Reason::PeerProofWrong);
    world.open_signing_key(1, 200);
}

#[test]
fn a_signing_key_cannot_be_registered_twice() {
    let mut world = World::bootstrapped();
    world.must("root", Command::AdmitNode(node_spec(2)));
    let shared = signing_key(1);
    let first = world.open_request(1, 100, &shared);
    world.must("node:1", Command::OpenSigningKey(first));
    let second = world.open_request(2, 300, &shared);
    let reason = world.refused("node:2", Command::OpenSigningKey(second));
    assert_eq!(reason, Reason::SigningKeyInUse);
}

#[test]
fn a_crash_looping_node_is_limited_to_32_signing_keys() {
    let mut world = World::bootstrapped();
    for process in 0..MAX_NODE_SIGNING_KEYS as u64 {
        world.open_signing_key(1, process);
    }
    let request = world.open_request(1, 99, &signing_key(1_000));
    let reason = world.refused("node:1", Command::OpenSigningKey(request.clone()));
    assert_eq!(reason, Reason::SigningKeysFull);
    world.must("node:1", Command::ExpireSigningKey(SigningKeyNumber(1)));
    world.must("node:1", Command::OpenSigningKey(request));
}

#[test]
fn a_node_can_retire_another_nodes_key_only_after_its_epoch_is_superseded() {
    let mut world = World::bootstrapped();
    world.must("root", Command::AdmitNode(node_spec(2)));
    let number = world.open_signing_key(1, 100);
    let reason = world.refused("node:2", Command::RetireSigningKey(number));
    assert_eq!(reason, Reason::SigningKeyActive);
    world.must("root", Command::OpenEpoch { emergency: true });
    world.must("node:2", Command::RetireSigningKey(number));
    let retired = status(&world, 1);
    world.must("node:2", Command::RetireSigningKey(number));
    assert_eq!(status(&world, 1), retired, "a second time changes nothing");
}

#[test]
fn only_an_inactive_signing_key_can_expire_and_its_revoked_ids_are_dropped() {
    let mut world = World::bootstrapped();
    let number = world.open_signing_key(1, 100);
    let token = TokenId::new(number, [1; 12]);
    let revoke = Command::RevokeToken { token, agent: None };
    world.must("rob", revoke.clone());
    assert!(world.state.is_revoked(&token));
    let reason = world.refused("node:1", Command::ExpireSigningKey(number));
    assert_eq!(reason, Reason::SigningKeyStillOpen);
    world.must("node:1", Command::RetireSigningKey(number));
    world.must("node:1", Command::ExpireSigningKey(number));
    assert!(!world.state.is_revoked(&token));
    world.must("node:1", Command::Tick);
    assert_eq!(world.state.revoked_tokens(number), 0, "swept out");
    assert_eq!(world.refused("rob", revoke), Reason::SigningKeyUnknown);
    let reason = world.refused("node:1", Command::ExpireSigningKey(number));
    assert_eq!(reason, Reason::SigningKeyUnknown);
}

#[test]
fn revoking_a_signing_key_is_idempotent_and_permanent() {
    let mut world = World::bootstrapped();
    let number = world.open_signing_key(1, 100);
    let answer = world.must("root", Command::RevokeSigningKey(number));
    assert_eq!(answer, Answer::SigningKeys(vec![number]));
    let since = status(&world, 1);
    let answer = world.must("root", Command::RevokeSigningKey(number));
    assert_eq!(
        answer,
        Answer::SigningKeys(vec![]),
        "a second time changes nothing"
    );
    world.must("node:1", Command::RetireSigningKey(number));
    assert_eq!(status(&world, 1), since, "nor does retiring it");
    world.open_signing_key(1, 100);
    assert_eq!(status(&world, 1), since);
    world.must("node:1", Command::ExpireSigningKey(number));
    assert_eq!(status(&world, 1), None);
}

#[test]
fn revoking_the_newest_epoch_opens_its_successor() {
    let mut world = World::bootstrapped();
    world.must("root", Command::AdmitNode(node_spec(2)));
    let first = world.open_signing_key(1, 100);
    world.must("root", Command::OpenEpoch { emergency: false });
    let second = world.open_signing_key(2, 300);
    let third = world.open_signing_key(1, 100);

    let events = world
        .by("root", Command::RevokeEpoch(EpochNumber(2)))
        .unwrap();
    assert!(events.contains(&Event::EpochOpened {
        epoch: EpochNumber(3),
        emergency: true
    }));
    let answer = crate::support::answer(&events);
    assert_eq!(answer, Answer::SigningKeys(vec![second, third]));
    assert!(
        is_open(&world, first.0),
        "another epoch's are not disturbed"
    );

    let events = world
        .by("root", Command::RevokeEpoch(EpochNumber(1)))
        .unwrap();
    let opened = |event: &Event| matches!(event, Event::EpochOpened { .. });
    assert!(!events.iter().any(opened), "it is not the newest");
    assert!(is_revoked(&world, first.0));
    for unknown in [0, 4, u64::MAX] {
        let reason = world.refused("root", Command::RevokeEpoch(EpochNumber(unknown)));
        assert_eq!(reason, Reason::EpochUnknown);
    }
}

#[test]
fn revoking_a_node_keeps_other_nodes_signing_keys() {
    let mut world = World::bootstrapped();
    world.must("root", Command::AdmitNode(node_spec(2)));
    let first = world.open_signing_key(1, 100);
    let second = world.open_signing_key(2, 300);
    let third = world.open_signing_key(1, 101);
    let answer = world.must("root", Command::RevokeNode(NodeNumber(1)));
    assert_eq!(answer, Answer::SigningKeys(vec![first, third]));
    assert!(is_open(&world, second.0));
    assert!(world.state.node(NodeNumber(1)).unwrap().quarantined);
}

#[test]
fn the_leader_starts_exactly_one_epoch_when_rotation_is_due() {
    let mut world = World::bootstrapped();
    let planned = Command::OpenEpoch { emergency: false };
    assert_eq!(
        world.refused("node:1", planned.clone()),
        Reason::EpochNotDue
    );
    world.pass_ms(3_600_000);
    let answer = world.must("node:1", planned.clone());
    assert_eq!(answer, Answer::Epoch(EpochNumber(2)));
    // A deposed leader that sends the same command is rejected.
    assert_eq!(world.refused("node:1", planned), Reason::EpochNotDue);
    let reason = world.refused("node:1", Command::OpenEpoch { emergency: true });
    assert_eq!(
        reason,
        Reason::RoleMissing,
        "only an operator declares an emergency"
    );
}

#[test]
fn manual_rotations_cannot_exhaust_a_nodes_signing_key_limit() {
    let mut world = World::bootstrapped();
    for _ in 1..MAX_LIVE_EPOCHS {
        world.open_signing_key(1, 100);
        world.must("root", Command::OpenEpoch { emergency: true });
    }
    let reason = world.refused("root", Command::OpenEpoch { emergency: true });
    assert_eq!(reason, Reason::EpochsFull);
    world.must("root", Command::RevokeEpoch(EpochNumber(1)));
    world.must("node:1", Command::ExpireSigningKey(SigningKeyNumber(1)));
    world.must("root", Command::OpenEpoch { emergency: true });
}

#[test]
fn the_gc_horizon_advances_only_to_revisions_that_changed_the_view() {
    let mut world = World::with_owners_and_set();
    world.open_signing_key(1, 100);
    let opened = world.state.revision();
    world.must(
        "rita",
        Command::RegisterAgent(crate::support::agent_spec("a")),
    );
    let registered = world.state.revision();
    world.must("rob", Command::RevokeTokens(crate::support::agent("a")));
    let revoked_at = world.state.revision();
    world.must("node:1", Command::Tick);

    let raise = |gc_horizon| Command::RaiseGcHorizon(gc_horizon);
    for quiet in [registered, world.state.revision(), Revision(u64::MAX)] {
        let reason = world.refused("node:1", raise(quiet));
        assert_eq!(reason, Reason::GcHorizonNotAChange, "{quiet}");
    }
    assert_eq!(world.state.gc_horizon_candidate(registered), Some(opened));
    assert_eq!(
        world.state.gc_horizon_due(registered),
        None,
        "it frees nothing"
    );
    assert_eq!(world.state.gc_horizon_due(revoked_at), Some(revoked_at));
    world.must("node:1", raise(opened));
    assert_eq!(
        world.state.gc_horizon_candidate(opened),
        None,
        "it is there"
    );
    assert_eq!(
        world.refused("node:1", raise(opened)),
        Reason::GcHorizonNotRaised
    );
    assert_eq!(
        world.state.watermark(&crate::support::agent("a")),
        Some(revoked_at)
    );

    let events = world.by("node:1", raise(revoked_at)).unwrap();
    assert!(events.contains(&Event::View(Change::GcHorizon(revoked_at))));
    assert_eq!(
        world.state.watermark(&crate::support::agent("a")),
        None,
        "the floor refuses as much"
    );
    world.must("node:1", Command::Tick);
    let key = chancery_authority::RowKey::Watermark(crate::support::agent("a"));
    assert_eq!(world.state.row(&key), None, "swept out");
    assert_eq!(
        world.state.gc_horizon_candidate(world.state.revision()),
        None
    );
}
