//! What a migration does with the entries that a node had not applied.

use chancery_authority::{Actor, Bootstrap, Command, Evidence, Stamped, State};
use chancery_credential::{NodeNumber, Subject};
use chancery_storage::{DataDirectory, completion};
use openraft::{EntryPayload, vote::RaftLeaderId as _};

use super::cluster::{Cluster, operator_key};
use crate::{
    Migrated, OlderData, Survivor,
    codec::{decode_applied, encode_entry, encode_proposal, encode_stamped},
    command::EncodedCommand,
    migration::open_stopped,
    raft::{CommittedLeaderId, Entry, LogId, Membership},
};

fn by(operator: &str, command: Command) -> Stamped {
    let mut stamped = State::default().offline(NodeNumber(1), command, "a test");
    stamped.meta.actor = Actor::Operator(operator.parse().unwrap());
    stamped.meta.evidence = Evidence::RegisteredKey(operator_key());
    stamped
}

/// Starts a single node whose log has a cluster of version 1 and `command`, and whose state is empty.
async fn migrate(command: Stamped) -> (Option<Migrated>, State) {
    let cluster = Cluster::bootstrapped().await;
    let (machine, home) = (&cluster.machines[&1], tempfile::tempdir().unwrap());
    let bootstrap = Bootstrap {
        version: None,
        ..cluster.bootstrap()
    };
    let bootstrap = State::default().offline(NodeNumber(1), Command::Bootstrap(bootstrap), "");
    let nodes = std::collections::BTreeMap::from([(1, machine.record())]);
    let membership = EntryPayload::Membership(Membership::new(vec![[1].into()], nodes).unwrap());
    let commands = [bootstrap, command].map(
        |Stamped {
             command,
             meta,
             stamp,
         }| {
            let encoded = encode_stamped(&encode_proposal(&command, &meta), &stamp);
            EntryPayload::Normal(EncodedCommand(encoded))
        },
    );
    let entries = (0..)
        .zip([membership].into_iter().chain(commands))
        .map(|(index, payload)| {
            let log_id = LogId::new(CommittedLeaderId::new(1, 1), index);
            (index, encode_entry(&Entry { log_id, payload }))
        });
    let data = home.path().join("data");
    let directory = DataDirectory::create(&data, &machine.directory_identity().marker()).unwrap();
    let (log, store) = directory.open_stores().unwrap();
    let (on_flushed, flushed) = completion();
    log.append(entries.collect(), on_flushed).unwrap();
    flushed.await.unwrap();
    drop((log, store, directory));
    cluster.end().await;

    let migrated = OlderData::migrate_alone(&data).unwrap();
    if migrated.is_some() {
        // A later term would win an election against nodes that have abandoned the migration.
        let (_, stores) = open_stopped(&data).unwrap();
        let last = decode_applied(stores.applied().unwrap().meta).unwrap().last;
        assert_eq!(last.unwrap().leader_id, CommittedLeaderId::new(1, 1));
    }
    (migrated, Survivor::open(&data).unwrap().state().clone())
}

fn suspension() -> (Subject, Command) {
    let subject = Subject::Owner("payments".parse().unwrap());
    (subject.clone(), Command::Suspend(subject))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unapplied_suspension_takes_effect() {
    let (subject, command) = suspension();
    let (migrated, state) = migrate(by("root", command)).await;
    assert_eq!(migrated.unwrap().warnings, [""; 0]);
    assert!(state.is_suspended(&subject) && !state.is_suspended(&Subject::Everything));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cluster_starts_suspended_if_an_unapplied_suspension_is_refused() {
    let (migrated, state) = migrate(by("stranger", suspension().1)).await;
    assert!(migrated.unwrap().warnings[0].contains("revision 2"));
    assert!(state.is_suspended(&Subject::Everything));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_is_raised_right_after_its_first_command_needs_no_migration() {
    let raise = Command::RaiseVersion(chancery_authority::MIN_CLUSTER_VERSION);
    assert_eq!(migrate(by("root", raise)).await.0, None);
}
