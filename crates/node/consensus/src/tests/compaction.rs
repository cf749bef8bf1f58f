//! The log is purged, and nodes that join later start from a snapshot.

use chancery_authority::Command;
use chancery_credential::Revision;
use chancery_storage::{DataDirectory, Row, RowWrite, StateStore};

use super::cluster::{CLUSTER_ID, Cluster, Machine, eventually};
use crate::{
    Compaction, Step,
    codec::{AppliedRecord, encode_key, encode_row},
    state_machine::{Loaded, applied_of, load, next_chunk},
};

const SHORT: Compaction = Compaction {
    entries_per_snapshot: 20,
    entries_kept: 2,
    min_entries_purged: 1,
    lag_for_snapshot: 10,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_joins_from_a_snapshot_when_the_log_is_purged() {
    let mut cluster = Cluster::with_compaction(SHORT).await;
    for round in 0..60 {
        cluster.add_owner(1, &format!("owner-{round}")).await;
    }
    eventually("the log is cut", async || {
        cluster.nodes[&1].status().purged > Revision(20)
    })
    .await;

    cluster.join(2).await;
    for round in 0..60 {
        assert!(
            cluster.knows_owner(2, &format!("owner-{round}")),
            "owner-{round}"
        );
    }
    cluster.caught_up(2).await;
    assert_eq!(
        cluster.nodes[&1].state_digest(),
        cluster.nodes[&2].state_digest()
    );
    let (first, second) = (cluster.nodes[&1].view(), cluster.nodes[&2].view());
    assert_eq!(
        first.snapshot(),
        second.snapshot(),
        "the same is in force on both"
    );

    // The node continues from there, also after a restart from its disk.
    cluster.add_owner(2, "after").await;
    cluster.stop(2).await;
    cluster.start(2).await;
    assert!(cluster.knows_owner(2, "owner-0") && cluster.knows_owner(2, "after"));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_was_down_too_long_catches_up_from_a_snapshot() {
    let cluster = Cluster::of_three_with(SHORT).await;
    let leader = cluster.leader().await;
    let away = [1, 2, 3]
        .into_iter()
        .find(|number| *number != leader)
        .unwrap();
    cluster.caught_up(away).await;
    let mut events = cluster.nodes[&away].events();
    let left_at = cluster.nodes[&away].status().applied;
    cluster.board.isolate(away);
    for round in 0..60 {
        cluster.add_owner(leader, &format!("owner-{round}")).await;
    }
    eventually("cut beyond it", async || {
        let leader = cluster.leader_among(away).await;
        cluster.nodes[&leader].status().purged > left_at
    })
    .await;

    cluster.board.heal();
    eventually("back", async || cluster.knows_owner(away, "owner-59")).await;
    assert!(cluster.knows_owner(away, "owner-0"));
    let replaced = loop {
        match events.next().await.unwrap() {
            Step::Replaced { revision } => break revision,
            Step::Applied { .. } => {}
        }
    };
    assert!(
        replaced > left_at,
        "a follower of the events learns that it must start again"
    );
    cluster.end().await;
}

/// Damages the newest checkpoint by a changed byte in its rows, as by a bad sector. The
/// checkpoint's tables are hard links to the state's own, so they are replaced by damaged copies:
/// only the checkpoint is damaged.
fn damage_newest_image(machine: &Machine, place: fn(usize) -> usize) {
    let images = machine.directory().join("checkpoints");
    let newest = std::fs::read_dir(images).unwrap();
    let newest = newest.map(|entry| entry.unwrap().path()).max().unwrap();
    let mut damaged = 0;
    for file in std::fs::read_dir(newest).unwrap() {
        let path = file.unwrap().path();
        if path.extension().is_none_or(|extension| extension != "sst") {
            continue;
        }
        let mut bytes = std::fs::read(&path).unwrap();
        let at = place(bytes.len());
        bytes[at] ^= 0x10;
        std::fs::remove_file(&path).unwrap();
        std::fs::write(&path, bytes).unwrap();
        damaged += 1;
    }
    assert!(damaged > 0, "the image has no tables");
}

/// Checks that a node can join although the leader's newest checkpoint is corrupted at the offset
/// that `place` picks.
async fn joins_although_the_image_is_damaged(place: fn(usize) -> usize) {
    let mut cluster = Cluster::with_compaction(SHORT).await;
    for round in 0..120 {
        let command = Command::AddOwner {
            name: format!("owner-{round}").parse().unwrap(),
            description: format!("{round:0>250}"),
            is_tenant: false,
        };
        let added = cluster.command(1, command).await.unwrap();
        assert!(added.verdict.is_ok());
    }
    eventually("the log is cut", async || {
        cluster.nodes[&1].status().purged > Revision(20)
    })
    .await;
    // The checkpoint is damaged while the node is down, so that nothing of it is in memory.
    cluster.stop(1).await;
    damage_newest_image(&cluster.machines[&1], place);
    cluster.start(1).await;
    cluster.join(2).await;
    for round in 0..120 {
        let name = format!("owner-{round}");
        assert!(cluster.knows_owner(2, &name), "{name}");
    }
    cluster.caught_up(2).await;
    assert_eq!(
        cluster.nodes[&1].state_digest(),
        cluster.nodes[&2].state_digest()
    );
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_joins_despite_a_checkpoint_that_cannot_be_opened() {
    joins_although_the_image_is_damaged(|_| 16).await;
}

/// The checkpoint can be opened, but fails while it is sent. Another one is made for the next
/// attempt.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_joins_despite_a_checkpoint_with_a_corrupt_row() {
    joins_although_the_image_is_damaged(|length| length / 3).await;
}

/// A crash after a snapshot was installed and before a checkpoint of it was made. The log ends
/// before the state, and the newest checkpoint is older than the entries that the log then purges.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_recovers_from_a_crash_between_snapshot_install_and_checkpoint() {
    let mut cluster = Cluster::with_compaction(SHORT).await;
    cluster.add_owner(1, "before").await;
    cluster.stop(1).await;
    let installed = install_a_later_state(&cluster.machines[&1]);
    cluster.start(1).await;
    eventually("the log is cut", async || {
        cluster.nodes[&1].status().purged >= installed
    })
    .await;
    let revision = cluster.add_owner(1, "after").await;
    assert!(revision > installed && cluster.knows_owner(1, "before"));
    // A node that joins now starts from a checkpoint that the log continues.
    cluster.join(2).await;
    assert!(cluster.knows_owner(2, "before") && cluster.knows_owner(2, "after"));
    cluster.end().await;
}

/// Makes a checkpoint of the current state, and then replaces the state by one that is 50 entries
/// later.
fn install_a_later_state(machine: &Machine) -> Revision {
    let marker = machine.directory_identity().marker();
    let directory = DataDirectory::open(machine.directory(), &marker).unwrap();
    let (_log, store) = directory.open_stores().unwrap();
    store.checkpoint().unwrap();
    let Loaded {
        mut state,
        position,
    } = load(store.rows(), store.applied(), CLUSTER_ID).unwrap();
    let mut last = position.last.unwrap();
    last.index += 50;
    let revision = Revision(last.index);
    state.advance(revision);
    let record = AppliedRecord {
        last: Some(last),
        membership: position.membership,
        digest: state.digest(),
        differs_at: None,
    };
    let changed = state.take_changed_rows();
    let changed = changed.iter().map(|key| Row {
        table: key.table() as u8,
        key: encode_key(key),
        value: encode_row(&state.row(key).unwrap()),
    });
    install(&store, changed.collect(), &record);
    revision
}

fn install(store: &StateStore, changed: Vec<Row>, record: &AppliedRecord) {
    let mut staged = store.stage().unwrap();
    let mut rows = store.rows();
    loop {
        let chunk = next_chunk(&mut rows).unwrap();
        if chunk.is_empty() {
            break;
        }
        staged.push(chunk).unwrap();
    }
    staged.push(changed).unwrap();
    let tally = staged.tally();
    let finished = staged.finish(applied_of(record), &tally).unwrap();
    store.install(finished).unwrap();
}

/// Changes a row on the disk, and checks that the node does not start and that its error contains
/// `message`.
async fn is_not_served(message: &str, change: impl Fn(&StateStore) -> RowWrite) {
    let mut cluster = Cluster::bootstrapped().await;
    cluster.add_owner(1, "forgotten").await;
    cluster.stop(1).await;
    {
        let machine = &cluster.machines[&1];
        let marker = machine.directory_identity().marker();
        let directory = DataDirectory::open(machine.directory(), &marker).unwrap();
        let (_log, store) = directory.open_stores().unwrap();
        let applied = store.applied().unwrap();
        store.write(vec![change(&store)], applied).unwrap();
        store.sync().unwrap();
    }
    let refused = crate::Consensus::start(cluster.options(1).await).await;
    let error = refused.err().unwrap().to_string();
    assert!(error.contains(message), "{error}");
    cluster.end().await;
}

/// Simulates a lost disk write by deleting a row. Only the state digest reveals the loss.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_stored_state_lost_a_row_does_not_start() {
    is_not_served("rows are missing", |store| {
        let owners = chancery_authority::Table::Owner as u8;
        let lost = store.scan(owners).next().unwrap().unwrap();
        RowWrite {
            table: lost.table,
            key: lost.key,
            value: None,
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_stored_state_has_an_unknown_table_does_not_start() {
    is_not_served("upgrade this node", |_| RowWrite {
        table: 200,
        key: b"a kind of revocation".as_slice().into(),
        value: Some(b"that is still to be invented".as_slice().into()),
    })
    .await;
}
