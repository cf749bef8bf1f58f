//! The audit log shows each command, its actor and its outcome, and stays within its bounds.

use std::time::Duration;

use chancery_authority::{Actor, Command, Meta, Stamp, Stamped};
use chancery_credential::{NodeNumber, Revision, Subject};

use super::cluster::{Cluster, TIMEOUT, owner};
use crate::{
    Clocks as _, Compaction, HistoryBounds, HistoryEntry, HistoryQuery, Proposal, SystemClocks,
    codec::{command_digest, samples::encoded},
    command::EncodedCommand,
    state_machine::SnapshotSource,
};

/// All entries that match, page by page.
async fn entries_of(cluster: &Cluster, number: u64, query: HistoryQuery) -> Vec<HistoryEntry> {
    let mut query = HistoryQuery { most: 7, ..query };
    let mut entries = Vec::new();
    loop {
        let page = cluster.nodes[&number].history(query.clone()).await.unwrap();
        assert!(page.entries.len() <= query.most);
        entries.extend(page.entries);
        query.before = page.next;
        if page.next.is_none() {
            return entries;
        }
    }
}

/// Appends a command that came through `via` without checking it first, as when its outcome cannot
/// be known before the log.
async fn append(cluster: &Cluster, via: u64, proposal: Proposal) {
    let digest = command_digest(&proposal.command);
    let stamped = Stamped {
        command: proposal.command,
        meta: Meta {
            actor: proposal.actor,
            evidence: proposal.evidence,
            via: NodeNumber(via),
            authorised_at: proposal.authorised_at,
            reason: proposal.reason,
            request: proposal.request,
            digest,
            is_from_files: false,
        },
        stamp: Stamp {
            time_ms: SystemClocks.wall_ms(),
            wall_clock_ms: None,
            entropy: [7; 32],
        },
    };
    let leader = cluster.leader().await;
    let raft = cluster.nodes[&leader].raft();
    let entry = EncodedCommand(encoded(&stamped));
    let written = raft.client_write(entry).await.unwrap();
    let applied = Revision(written.log_id.index);
    for node in cluster.nodes.values() {
        assert!(node.wait_revision(applied, TIMEOUT).await);
    }
}

/// Appends a command that is expected to be rejected, so that the audit log records the rejection.
async fn refuse(cluster: &Cluster, via: u64, command: Command) {
    append(cluster, via, cluster.proposal(command)).await;
}

fn by_actor(actor: &str) -> HistoryQuery {
    HistoryQuery {
        actor: Some(actor.into()),
        ..HistoryQuery::default()
    }
}

fn about(what: &str) -> HistoryQuery {
    HistoryQuery {
        about: Some(what.into()),
        ..HistoryQuery::default()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_show_the_actor_the_command_and_its_outcome() {
    let mut cluster = Cluster::of_three().await;
    for entry in 0..20 {
        cluster.add_owner(2, &format!("owner-{entry}")).await;
    }
    let suspend = Command::Suspend(Subject::Owner("owner-3".parse().unwrap()));
    cluster.command(3, suspend).await.unwrap();
    refuse(&cluster, 1, owner("owner-3")).await;

    let all = entries_of(&cluster, 2, by_actor("operator:root")).await;
    let descending = all
        .windows(2)
        .all(|pair| pair[0].revision > pair[1].revision);
    assert!(descending, "the newest first, each once");
    let named = entries_of(&cluster, 2, about("owner:owner-3")).await;
    let summaries: Vec<_> = named
        .iter()
        .map(|entry| {
            (
                entry.command.name(),
                entry.meta.via.0,
                entry.verdict.is_ok(),
            )
        })
        .collect();
    assert_eq!(
        summaries,
        [
            ("ADD_OWNER", 1, false),
            ("SUSPEND", 3, true),
            ("ADD_OWNER", 2, true)
        ]
    );
    assert_eq!(named[0].meta.reason, "a test");
    assert_eq!(
        named[0].meta.actor,
        Actor::Operator("root".parse().unwrap())
    );
    assert!(named[0].meta.evidence.key().is_some(), "and by which key");

    let via_3 = HistoryQuery {
        via: Some(NodeNumber(3)),
        command: Some("SUSPEND".into()),
        ..HistoryQuery::default()
    };
    assert_eq!(entries_of(&cluster, 2, via_3).await.len(), 1);
    let (later, earlier) = (named[0].log_time_ms, named[2].log_time_ms);
    let between = HistoryQuery {
        since_ms: earlier,
        until_ms: Some(later),
        ..about("owner:owner-3")
    };
    assert_eq!(entries_of(&cluster, 2, between).await.len(), 3);
    let after = HistoryQuery {
        since_ms: later + 1,
        ..about("owner:owner-3")
    };
    assert_eq!(entries_of(&cluster, 2, after).await, []);

    // The audit log is on the disk, and the same on every node.
    cluster.caught_up(1).await;
    assert_eq!(
        entries_of(&cluster, 1, by_actor("operator:root")).await,
        all
    );
    cluster.stop(2).await;
    cluster.start(2).await;
    assert_eq!(
        entries_of(&cluster, 2, by_actor("operator:root")).await,
        all
    );
    cluster.end().await;
}

/// A request that is sent again gets the answer of the first time. It leaves no second entry,
/// unless the copy was appended before the outcome was known. Such an entry is marked as a copy.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_adds_no_audit_entry_unless_appended_and_is_then_marked_as_a_duplicate() {
    let cluster = Cluster::bootstrapped().await;
    let proposal = cluster.proposal(owner("alice"));
    let first = cluster.nodes[&1].propose(proposal.clone(), TIMEOUT).await;
    let again = cluster.nodes[&1].propose(proposal.clone(), TIMEOUT).await;
    assert_eq!(first, again);
    assert_eq!(entries_of(&cluster, 1, about("owner:alice")).await.len(), 1);
    append(&cluster, 1, proposal).await;
    let named = entries_of(&cluster, 1, about("owner:alice")).await;
    assert_eq!(named.len(), 2);
    assert!(named[0].decided_at < named[0].revision);
    assert_eq!(named[0].decided_at, named[1].revision);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_joins_by_snapshot_receives_the_audit_log() {
    let mut cluster = Cluster::with_compaction(Compaction {
        entries_per_snapshot: 50,
        entries_kept: 5,
        min_entries_purged: 1,
        lag_for_snapshot: 10,
    })
    .await;
    for entry in 0..120 {
        cluster.add_owner(1, &format!("owner-{entry}")).await;
    }
    super::cluster::eventually("the log was cut", async || {
        cluster.nodes[&1].status().purged > Revision(40)
    })
    .await;
    cluster.join(2).await;
    let before = entries_of(&cluster, 1, about("owner:owner-1")).await;
    assert_eq!(before.len(), 1);
    assert_eq!(
        entries_of(&cluster, 2, about("owner:owner-1")).await,
        before
    );
    cluster.add_owner(2, "after").await;
    assert_eq!(entries_of(&cluster, 2, about("owner:after")).await.len(), 1);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_size_limit_evicts_oldest_first_and_rejections_evict_only_rejections() {
    let mut cluster = Cluster::bootstrapped().await;
    cluster.history.bytes = 16 << 10;
    cluster.stop(1).await;
    cluster.start(1).await;
    for entry in 0..300 {
        cluster.add_owner(1, &format!("owner-{entry}")).await;
    }
    let done = entries_of(&cluster, 1, by_actor("operator:root")).await;
    assert!((20..290).contains(&done.len()), "{} entries", done.len());
    assert_eq!(done[0].command.about(), ["owner:owner-299"]);
    for _ in 0..300 {
        refuse(&cluster, 1, owner("owner-0")).await;
    }
    let all = entries_of(&cluster, 1, by_actor("operator:root")).await;
    let left: Vec<_> = all.iter().filter(|entry| entry.verdict.is_ok()).collect();
    assert_eq!(left.len(), done.len(), "what was done is all there");
    let refused = all.len() - left.len();
    assert!((20..290).contains(&refused), "{refused} refusals");
    cluster.end().await;
}

/// A node that an attacker controls can forward any number of commands in any name. Its entries
/// displace only entries that came through the same node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_through_one_node_evicts_only_that_nodes_entries() {
    let mut cluster = Cluster::bootstrapped().await;
    cluster.history.bytes = 16 << 10;
    cluster.stop(1).await;
    cluster.start(1).await;
    cluster.join(2).await;
    for entry in 0..20 {
        cluster.add_owner(1, &format!("owner-{entry}")).await;
    }
    let through = |via: u64| HistoryQuery {
        via: Some(NodeNumber(via)),
        ..by_actor("operator:root")
    };
    let before = entries_of(&cluster, 1, through(1)).await;
    assert!(before.len() >= 20);
    for entry in 0..400 {
        let claimed = cluster.proposal(owner(&format!("claimed-{entry}")));
        append(&cluster, 2, claimed).await;
    }
    assert_eq!(
        entries_of(&cluster, 1, through(1)).await,
        before,
        "all is there"
    );
    let flood = entries_of(&cluster, 1, through(2)).await;
    assert!((20..390).contains(&flood.len()), "{}", flood.len());
    assert_eq!(flood[0].command.about(), ["owner:claimed-399"]);
    assert!(flood.iter().all(|entry| entry.verdict.is_ok()));

    // Node 1's entries also survive a flood after a restart, which reloads the partition sizes.
    cluster.stop(1).await;
    cluster.start(1).await;
    for entry in 400..600 {
        let claimed = cluster.proposal(owner(&format!("claimed-{entry}")));
        append(&cluster, 2, claimed).await;
    }
    assert_eq!(
        entries_of(&cluster, 1, through(1)).await,
        before,
        "all is there"
    );
    cluster.end().await;
}

/// The progress of a joining node is measured against all rows that are sent to it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshots_row_count_covers_the_state_and_the_audit_log() {
    let cluster = Cluster::bootstrapped().await;
    for entry in 0..50 {
        cluster.add_owner(1, &format!("owner-{entry}")).await;
    }
    let node = &cluster.nodes[&1];
    node.raft().trigger().snapshot().await.unwrap();
    let mut image = None;
    super::cluster::eventually("an image was made", async || {
        let snapshot = node.raft().get_snapshot().await.unwrap();
        image = snapshot.map(|snapshot| snapshot.snapshot);
        image.is_some()
    })
    .await;
    let Some(SnapshotSource::Image(image, machine)) = image else {
        panic!("there is no image");
    };
    let rows = image.rows().unwrap().count() as u64;
    // A tick may have been applied since.
    let expected = machine.rows_now();
    assert!(
        rows > 100 && rows.abs_diff(expected) <= 3,
        "{rows} rows, and {expected} expected"
    );
    drop((image, machine));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_past_the_retention_age_are_removed() {
    let mut cluster = Cluster::bootstrapped().await;
    cluster.history.age = Duration::from_secs(600);
    cluster.stop(1).await;
    cluster.start(1).await;
    cluster.add_owner(1, "early").await;
    assert_eq!(entries_of(&cluster, 1, about("owner:early")).await.len(), 1);
    cluster.machines[&1].clocks.skip(3_600_000);
    let mut late = cluster.proposal(owner("late"));
    late.request.time_ms += 3_600_000;
    let outcome = cluster.nodes[&1].propose(late, TIMEOUT).await.unwrap();
    assert!(outcome.verdict.is_ok());
    assert_eq!(entries_of(&cluster, 1, about("owner:early")).await, []);
    assert_eq!(entries_of(&cluster, 1, about("owner:late")).await.len(), 1);
    cluster.end().await;
}

/// The audit log is not part of the state that is compared.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn different_audit_log_retention_does_not_change_the_state_digest() {
    let mut cluster = Cluster::bootstrapped().await;
    cluster.history = HistoryBounds {
        bytes: 2 << 10,
        ..HistoryBounds::default()
    };
    cluster.join(2).await;
    for entry in 0..60 {
        cluster.add_owner(1, &format!("owner-{entry}")).await;
    }
    cluster.caught_up(2).await;
    let (here, there) = (
        entries_of(&cluster, 1, by_actor("operator:root"))
            .await
            .len(),
        entries_of(&cluster, 2, by_actor("operator:root"))
            .await
            .len(),
    );
    assert!(there < here, "{there} of {here}");
    let digest = |number: u64| cluster.nodes[&number].state_digest();
    super::cluster::eventually("the same state", async || digest(1) == digest(2)).await;
    cluster.end().await;
}

/// The audit log records a removed node's name and key, since its number means little afterwards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_audit_entry_of_a_node_removal_has_the_nodes_name_and_key() {
    let mut cluster = Cluster::bootstrapped().await;
    cluster.install_machine(2).await;
    cluster.admit(2).await;
    let node = NodeNumber(2);
    let key = cluster.machines[&2].identity().spki().to_vec();
    let key = chancery_credential::KeyThumbprint::of_spki(&key);
    for command in [Command::RetireNode(node), Command::RemoveNode { node, key }] {
        cluster.command(1, command).await.unwrap().verdict.unwrap();
    }
    for about in [
        "node:2".to_owned(),
        "node:node-2".to_owned(),
        format!("key:{key}"),
    ] {
        let query = HistoryQuery {
            about: Some(about.clone()),
            command: Some("REMOVE_NODE".into()),
            most: 5,
            ..HistoryQuery::default()
        };
        let page = cluster.nodes[&1].history(query).await.unwrap();
        assert_eq!(page.entries.len(), 1, "{about}");
        assert_eq!(
            page.entries[0].named,
            ["node:node-2".to_owned(), format!("key:{key}")]
        );
    }
    cluster.end().await;
}

/// An endless read does not keep a node from stopping, and later reads get an error.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_interrupts_audit_log_reads() {
    let cluster = Cluster::bootstrapped().await;
    let node = cluster.nodes[&1].clone();
    let readers = node.inner.readers.clone();
    let reading = tokio::spawn(async move {
        let until_left = |is_awaited: &dyn Fn() -> bool| {
            while is_awaited() {
                std::thread::park_timeout(Duration::from_millis(1));
            }
            Ok(())
        };
        readers.read(until_left).await
    });
    super::cluster::eventually("it reads", async || node.inner.readers.count() == 1).await;
    cluster.end().await;
    assert!(reading.await.unwrap().is_ok());
    let asked = node.history(HistoryQuery::default()).await;
    assert!(asked.is_err(), "{asked:?}");
}
