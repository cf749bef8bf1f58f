//! Nodes: their numbers, peer keys and Raft roles.

use crate::support::{World, agent_spec, later_peer_key, node_spec, peer_key, signing_key};
use chancery_authority::{
    Answer, Command, Event, Holder, MAX_NODES, MetaRecord, Promotion, Reason, Row,
};
use chancery_credential::{NodeNumber, PeerSigningKey};

#[test]
fn nodes_get_sequential_numbers_and_unique_peer_keys() {
    let mut world = World::bootstrapped();
    let answer = world.must("root", Command::AdmitNode(node_spec(2)));
    assert_eq!(answer, Answer::Node(NodeNumber(2)));
    let mut refused = |change: &dyn Fn(&mut chancery_authority::NodeSpec)| {
        let mut spec = node_spec(3);
        change(&mut spec);
        world.refused("root", Command::AdmitNode(spec))
    };
    let taken = peer_key(2).public().clone();
    assert_eq!(
        refused(&|spec| spec.peer_key = taken.clone()),
        Reason::KeyInUse
    );
    assert_eq!(
        refused(&|spec| spec.name = "node-1".to_owned()),
        Reason::NodeExists
    );
    for name in ["", "a b", &"x".repeat(129)] {
        assert_eq!(
            refused(&|spec| spec.name = name.to_owned()),
            Reason::NodeNameInvalid
        );
    }
    for address in ["", "host", "host:", ":1", "host:0", "host:65536", "a b:1"] {
        let change =
            |spec: &mut chancery_authority::NodeSpec| spec.api_address = address.to_owned();
        assert_eq!(refused(&change), Reason::AddressInvalid, "{address}");
    }
    let long = format!("{}:1", "x".repeat(255));
    assert_eq!(
        refused(&|spec| spec.peer_address = long.clone()),
        Reason::AddressInvalid
    );
    let unreadable = chancery_authority::NodeSpec {
        name: format!("a\n{}", "b".repeat(100)),
        ..node_spec(3)
    };
    let told = world.by("root", Command::AdmitNode(unreadable));
    let told = told.unwrap_err().to_string();
    let shown = format!("a\\n{}", "b".repeat(62));
    assert!(
        told.contains(&shown) && !told.contains(&"b".repeat(63)),
        "{told}"
    );
    for unknown in [0, 3] {
        let number = NodeNumber(unknown);
        for command in [
            Command::RevokeNode(number),
            Command::RetireNode(number),
            removal(unknown, &peer_key(9)),
            readmit(unknown, 9),
        ] {
            assert_eq!(world.refused("root", command), Reason::NodeUnknown);
        }
    }
    let mut longest = node_spec(3);
    longest.peer_address = format!("{}:1", "x".repeat(254));
    world.must("root", Command::AdmitNode(longest));
    for number in 4..=MAX_NODES as u64 {
        world.must("root", Command::AdmitNode(node_spec(number)));
    }
    let one_too_many = || Command::AdmitNode(node_spec(999));
    assert_eq!(world.refused("root", one_too_many()), Reason::NodesFull);

    // The earliest removed node is evicted from the full table. Its number is not reused.
    for gone in [5, 4] {
        remove(&mut world, gone);
    }
    let next = NodeNumber(MAX_NODES as u64 + 1);
    assert_eq!(world.must("root", one_too_many()), Answer::Node(next));
    assert!(world.state.node(NodeNumber(5)).is_none());
    assert!(world.state.node(NodeNumber(4)).is_some());
}

fn removal(number: u64, key: &PeerSigningKey) -> Command {
    Command::RemoveNode {
        node: NodeNumber(number),
        key: key.public().thumbprint(),
    }
}

fn remove(world: &mut World, number: u64) {
    world.must("root", Command::RetireNode(NodeNumber(number)));
    world.must("root", removal(number, &peer_key(number)));
}

/// A delayed request from the first removal arrives during the node's second removal, whose waiting
/// period is not over.
#[test]
fn a_delayed_node_removal_does_not_complete_a_later_removal() {
    let mut world = World::with_owners_and_set();
    let number = NodeNumber(2);
    world.must("root", Command::AdmitNode(node_spec(2)));
    world.must("root", Command::RetireNode(number));
    world.readmit(2);
    world.must("root", Command::RetireNode(number));
    let late = removal(2, &peer_key(2));
    assert_eq!(world.refused("root", late), Reason::NodeReadmitted);
    assert!(world.state.node(number).unwrap().removed_at.is_none());
    world.must("root", removal(2, &later_peer_key(2, 1)));
}

#[test]
fn a_removed_node_never_comes_back_under_its_number() {
    let mut world = World::with_owners_and_set();
    let number = NodeNumber(2);
    world.must("root", Command::AdmitNode(node_spec(2)));
    let remove = || removal(2, &peer_key(2));
    assert_eq!(
        world.refused("root", remove()),
        Reason::NodeNotLeaving,
        "it stands"
    );
    world.must("root", Command::RetireNode(number));
    assert_eq!(
        world.refused("root", promotion(2, Promotion::Voter)),
        Reason::NodeLeaving
    );
    world.must("root", promotion(2, Promotion::Learner));
    world.must("root", remove());
    let removed_at = world.state.node(number).unwrap().removed_at;
    assert_eq!(removed_at, Some(world.state.revision()));
    world.must("root", remove());
    assert_eq!(world.state.node(number).unwrap().removed_at, removed_at);

    for command in [
        readmit(2, 102),
        promotion(2, Promotion::Learner),
        promotion(2, Promotion::Leader),
        Command::RetireNode(number),
    ] {
        assert_eq!(world.refused("root", command), Reason::NodeRemoved);
    }
    let tick = world.refused("node:2", Command::Tick);
    assert_eq!(tick, Reason::ActorUnknown, "it does not even keep time");
    let late = world.through(2, "root", Command::AdmitNode(node_spec(3)));
    assert_eq!(world.apply(late).unwrap_err().reason(), Reason::ViaUnknown);

    // What it signed can still be revoked. Its name is free, its key is not.
    world.must("root", Command::RevokeNode(number));
    let mut same = node_spec(2);
    let reason = world.refused("root", Command::AdmitNode(same.clone()));
    assert_eq!(reason, Reason::KeyInUse);
    same.peer_key = peer_key(102).public().clone();
    let answer = world.must("root", Command::AdmitNode(same));
    assert_eq!(answer, Answer::Node(NodeNumber(3)));
    world.state.validate().unwrap();
}

#[test]
fn a_check_only_node_cannot_become_a_voter() {
    let mut world = World::with_owners_and_set();
    let mut spec = node_spec(2);
    spec.check_only = true;
    world.must("root", Command::AdmitNode(spec));
    for place in [Promotion::Voter, Promotion::Leader] {
        assert_eq!(
            world.refused("root", promotion(2, place)),
            Reason::CheckOnlyVoter
        );
    }
    world.must("root", promotion(2, Promotion::Learner));
    assert_eq!(
        world.refused("root", promotion(9, Promotion::Voter)),
        Reason::NodeUnknown
    );
}

/// The leader uses this record when it is asked to change the membership.
#[test]
fn a_node_record_stores_the_raft_role_that_an_admin_requested() {
    let mut world = World::with_owners_and_set();
    let votes = |world: &World, number| world.state.node(NodeNumber(number)).unwrap().votes;
    assert!(votes(&world, 1), "the first node votes from the start");
    for number in [2, 3] {
        world.must("root", Command::AdmitNode(node_spec(number)));
        assert!(!votes(&world, number));
    }
    world.must("root", promotion(2, Promotion::Voter));
    assert!(votes(&world, 2) && !votes(&world, 3));
    assert_eq!(world.state.requested_leader(), None);
    world.must("root", promotion(2, Promotion::Leader));
    let asked = (NodeNumber(2), world.state.revision());
    assert_eq!(world.state.requested_leader(), Some(asked));
    world.must("root", promotion(1, Promotion::Leader));
    assert_eq!(
        world.state.requested_leader().unwrap().0,
        NodeNumber(1),
        "the last"
    );
    world.must("root", Command::RetireNode(NodeNumber(2)));
    assert!(
        !votes(&world, 2),
        "no admin wants a vote for a node that leaves"
    );
    world.must("root", promotion(2, Promotion::Learner));
    assert!(!votes(&world, 2));
    assert_eq!(
        world.refused("rita", promotion(2, Promotion::Voter)),
        Reason::RoleMissing
    );
    assert!(!votes(&world, 2));
}

fn promotion(node: u64, promotion: Promotion) -> Command {
    Command::PromoteNode {
        node: NodeNumber(node),
        promotion,
    }
}

/// A command that readmits `node` with the test peer key numbered `key`.
fn readmit(node: u64, key: u64) -> Command {
    Command::ReadmitNode {
        node: NodeNumber(node),
        peer_key: peer_key(key).public().clone(),
    }
}

#[test]
fn readmitting_a_node_requires_a_new_peer_key() {
    let mut world = World::with_owners_and_set();
    world.must("root", Command::AdmitNode(node_spec(2)));
    let taken = peer_key(3).public().thumbprint();
    let mut spec = agent_spec("a");
    spec.keys = [taken].into();
    world.must("rita", Command::RegisterAgent(spec));
    assert_eq!(
        world.refused("root", readmit(2, 102)),
        Reason::NodeStands,
        "a mistyped command cuts no node off"
    );
    for command in [Command::RevokeNode, Command::RetireNode] {
        world.must("root", command(NodeNumber(2)));
    }
    assert_eq!(
        world.refused("root", readmit(2, 2)),
        Reason::PeerKeyUnchanged
    );
    for somebodys in [1, 3] {
        assert_eq!(
            world.refused("root", readmit(2, somebodys)),
            Reason::KeyInUse
        );
    }

    let events = world.by("root", readmit(2, 102)).unwrap();
    let [old, new] = [2, 102].map(|number| peer_key(number).public().thumbprint());
    for key in [old, new] {
        assert!(events.contains(&Event::KeyChanged(key)));
    }
    let node = world.state.node(NodeNumber(2)).unwrap();
    assert!(!node.quarantined && !node.retiring && node.peer_key.thumbprint() == new);
    let own = Holder::Node(NodeNumber(2));
    assert_eq!(world.state.holder(&new), Some(own));
    assert_eq!(world.state.holder(&old), None);
}

#[test]
fn exhausted_node_and_signing_key_numbers_are_not_reused() {
    let mut world = World::bootstrapped();
    let meta = (world.state.rows()).find_map(|row| match row {
        Row::Meta(meta) => Some(meta),
        _ => None,
    });
    world.state.load_row(Row::Meta(MetaRecord {
        next_node: u64::MAX - 1,
        next_signing_key: u32::MAX - 1,
        ..meta.unwrap()
    }));
    let answer = world.must("root", Command::AdmitNode(node_spec(2)));
    assert_eq!(answer, Answer::Node(NodeNumber(u64::MAX - 1)));
    let another = Command::AdmitNode(node_spec(3));
    assert_eq!(world.refused("root", another), Reason::NumbersExhausted);
    assert_eq!(world.open_signing_key(1, 100).0, u32::MAX - 1);
    let another = Command::OpenSigningKey(world.open_request(1, 101, &signing_key(9)));
    assert_eq!(world.refused("node:1", another), Reason::NumbersExhausted);
}
