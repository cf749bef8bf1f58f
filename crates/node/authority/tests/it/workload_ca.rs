//! The CAs that certify workloads: who makes their keys known, and who certifies them.

use crate::support::{World, certification, peer_key};
use chancery_authority::{Command, IssuingCaCertificate, Reason};
use chancery_credential::NodeNumber;

const NODE: NodeNumber = NodeNumber(1);

fn offer(key: u64) -> Command {
    Command::OfferIssuingCa {
        node: NODE,
        key: peer_key(key).public().clone(),
    }
}

fn certify(key: u64, serial: u8) -> Command {
    Command::CertifyIssuingCas(certification(vec![IssuingCaCertificate {
        node: NODE,
        key: peer_key(key).public().thumbprint(),
        serial: [serial; 16],
        certificate: [serial].into(),
    }]))
}

#[test]
fn an_issuing_ca_certificate_must_match_the_nodes_current_key() {
    let mut world = World::with_owners_and_set();
    assert_eq!(
        world.refused("root", certify(50, 1)),
        Reason::IssuingCaChanged
    );
    world.must("node:1", offer(50));
    world.must("root", certify(50, 1));
    // Offering the same key again changes nothing.
    world.must("node:1", offer(50));
    world.must("root", certify(50, 2));
    let ca = world.state.issuing_ca(NODE).unwrap();
    assert_eq!(*ca.certificate, [2]);
    assert_eq!(
        *ca.serials,
        [[1; 16], [2; 16]],
        "all have to be revoked with the node"
    );

    world.must("node:1", offer(51));
    assert!(world.state.issuing_ca(NODE).unwrap().certificate.is_empty());
    assert_eq!(
        world.refused("root", certify(50, 3)),
        Reason::IssuingCaChanged
    );
    assert_eq!(world.refused("rita", certify(51, 3)), Reason::RoleMissing);
}

#[test]
fn replacing_an_issuing_ca_key_lists_its_certificate_serials_for_revocation() {
    let mut world = World::with_owners_and_set();
    world.must("node:1", offer(50));
    world.must("root", certify(50, 1));
    world.must("node:1", offer(51));
    let ca = world.state.issuing_ca(NODE).unwrap();
    assert_eq!((ca.serials.len(), &*ca.revoked), (0, &[[1; 16]][..]));
}

#[test]
fn a_readmitted_node_needs_a_new_issuing_ca_key() {
    let mut world = World::with_owners_and_set();
    world.must("root", Command::AdmitNode(crate::support::node_spec(2)));
    world.must("node:1", offer(50));
    world.must("root", certify(50, 1));
    world.must("root", Command::RevokeNode(NODE));
    world.readmit(1);
    let ca = world.state.issuing_ca(NODE).unwrap();
    assert!(ca.certificate.is_empty() && ca.is_void);
    // The old key is refused, because an attacker may still have it.
    assert_eq!(world.refused("node:1", offer(50)), Reason::IssuingCaChanged);
    assert_eq!(
        world.refused("root", certify(50, 2)),
        Reason::IssuingCaChanged
    );
    world.must("node:1", offer(51));
    world.must("root", certify(51, 3));
    assert_eq!(*world.state.issuing_ca(NODE).unwrap().revoked, [[1; 16]]);
}

#[test]
fn evicting_a_removed_node_also_drops_its_issuing_ca() {
    let mut world = World::with_owners_and_set();
    for number in 2..=chancery_authority::MAX_NODES as u64 {
        world.must(
            "root",
            Command::AdmitNode(crate::support::node_spec(number)),
        );
    }
    let node = NodeNumber(5);
    let key = peer_key(50_000).public().clone();
    world.must("node:5", Command::OfferIssuingCa { node, key });
    world.must("root", Command::RetireNode(node));
    let key = peer_key(5).public().thumbprint();
    world.must("root", Command::RemoveNode { node, key });
    // `apply` validates the state, as a node does when it starts.
    world.must("root", Command::AdmitNode(crate::support::node_spec(999)));
}
