//! Restoring a cluster from the registry of a previous one.

use std::sync::Arc;

use crate::support::{World, agent_spec, node_spec, peer_key};
use chancery_authority::{
    Command, InstanceRecord, Reason, Row, Run, SuspensionRecord, Table, first_node_after,
};
use chancery_credential::{ClusterId, NodeNumber, Subject};

const NEXT: ClusterId = ClusterId {
    generation: 2,
    random: 9,
};

/// A two-node cluster with the agent `billing` and the suspended agent `rogue`.
fn world() -> World {
    let mut world = World::with_owners_and_set();
    world.must("root", Command::AdmitNode(node_spec(2)));
    for agent in ["billing", "rogue"] {
        world.must("rita", Command::RegisterAgent(agent_spec(agent)));
    }
    let rogue = Subject::Agent(agent_spec("rogue").id);
    world.must("rob", Command::Suspend(rogue));
    world
}

#[test]
fn a_restore_keeps_agents_and_suspensions_but_drops_old_nodes_and_transient_rows() {
    let mut state = world().state;
    let previous = state.revision();
    let next_node = state.next_node();
    state.succeed(NEXT, None).unwrap();
    let number = state.admit_first(&node_spec(9)).unwrap();
    state.validate().unwrap();

    assert_eq!(number, first_node_after(next_node));
    assert_eq!(state.cluster_id(), Some(NEXT));
    assert_eq!(state.agent_count(), 2);
    assert!(state.is_suspended(&Subject::Agent(agent_spec("rogue").id)));
    assert!(state.revision().0 > previous.0 + u64::from(u32::MAX));
    for row in state.rows() {
        assert!(row.key().table().is_inherited(), "{row:?}");
    }
    let standing: Vec<_> = state.nodes().filter(|node| node.stands()).collect();
    assert_eq!(standing.len(), 1, "the former nodes are gone");
    assert!(standing[0].votes);
}

#[test]
fn a_restore_clears_runs_so_instances_are_not_mistaken_for_copies() {
    let mut world = world();
    let number = world.enrol("billing", "its-key");
    let run = Run {
        number: 4,
        from: "10.0.0.7".parse().unwrap(),
        asked_ms: 0,
        exclusive: None,
    };
    let instance = world.state.instance(number).unwrap().as_ref().clone();
    world.state.load_row(Row::Instance(Arc::new(InstanceRecord {
        run: Some(Box::new(run)),
        ..instance
    })));
    world.state.succeed(NEXT, None).unwrap();
    let instance = world.state.instance(number).unwrap();
    assert_eq!(instance.run, None, "it may have begun another one since");
}

#[test]
fn a_restore_suspends_everything_and_earlier_requests_cannot_resume_it() {
    let mut state = world().state;
    let log_time_ms = state.log_time_ms();
    state.succeed(NEXT, None).unwrap();
    let suspension = state.row(&chancery_authority::RowKey::Suspension(Subject::Everything));
    let Some(Row::Suspension(_, SuspensionRecord { asked_ms, .. })) = suspension else {
        panic!("{suspension:?}");
    };
    assert!(asked_ms >= log_time_ms, "a request of before would lift it");
}

#[test]
fn the_surviving_node_keeps_its_number_and_must_be_a_member() {
    let mut state = world().state;
    let refused = state.clone().succeed(NEXT, Some(NodeNumber(7)));
    assert_eq!(refused.unwrap_err().reason(), Reason::NodeUnknown);
    state.succeed(NEXT, Some(NodeNumber(2))).unwrap();
    state.validate().unwrap();
    let node = state.node(NodeNumber(2)).unwrap();
    assert!(node.votes && node.stands());
    assert_eq!(node.peer_key, *peer_key(2).public());
    assert!(
        Table::ALL
            .into_iter()
            .filter(|table| !table.is_inherited())
            .count()
            >= 5
    );
}
