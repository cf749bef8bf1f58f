//! Tests that large entries are applied without waiting for a full batch.

use chancery_authority::{Actor, Command, Evidence, Meta, RequestId, Stamp};
use chancery_credential::{NodeNumber, Revision};
use futures::{StreamExt, stream};
use openraft::{
    EntryPayload,
    storage::{EntryResponder, RaftStateMachine},
    testing::log::StoreBuilder,
};

use super::{BATCH_BYTES, StateMachine};
use crate::{
    codec::{encode_proposal, encode_stamped},
    command::EncodedCommand,
    raft::{CommittedLeaderId, Entry, LogId, Types},
    tests::storage_suite::OnDisk,
};

/// An entry of a little more than `bytes`.
fn entry(index: u64, bytes: usize) -> EntryResponder<Types> {
    let meta = Meta {
        actor: Actor::Node(NodeNumber(1)),
        evidence: Evidence::Nothing,
        via: NodeNumber(1),
        authorised_at: Revision(0),
        reason: "x".repeat(bytes),
        request: RequestId {
            time_ms: 0,
            random: [0; 16],
        },
        digest: [0; 32],
        is_from_files: false,
    };
    let stamp = Stamp {
        time_ms: 0,
        wall_clock_ms: None,
        entropy: [0; 32],
    };
    let command = encode_stamped(&encode_proposal(&Command::Tick, &meta), &stamp);
    let leader = CommittedLeaderId {
        term: 1,
        node_id: 1,
    };
    let payload = EntryPayload::Normal(EncodedCommand(command));
    let entry = Entry {
        log_id: LogId::new(leader, index),
        payload,
    };
    (entry, None)
}

fn applied(machine: &StateMachine) -> Option<u64> {
    machine
        .published
        .position
        .read()
        .last
        .map(|last| last.index)
}

/// More entries may follow, such as the registrations of hundreds of fleets. A suspension among the
/// first ones is applied before the others are read.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_entries_are_applied_without_waiting_for_a_full_batch() {
    let (_home, _log, mut machine) = OnDisk.build().await.unwrap();
    let large = (0..4).map(|index| Ok(entry(index, BATCH_BYTES / 4)));
    let more_is_to_come = stream::iter(large).chain(stream::pending());
    let mut worker = machine.clone();
    let mut applying = Box::pin(worker.apply(more_is_to_come));
    assert!(futures::poll!(applying.as_mut()).is_pending());
    assert_eq!(applied(&machine), Some(3));
    drop(applying);

    let small = (4..8).map(|index| Ok(entry(index, 1)));
    let ended = machine.apply(stream::iter(small)).await;
    ended.unwrap();
    assert_eq!(
        applied(&machine),
        Some(7),
        "the last of a stream wait for nothing"
    );
}
