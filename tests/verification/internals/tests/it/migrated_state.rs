//! Compares each migrated state with its oracle: the state that release 0.12.0 made of the same data,
//! by replaying the log under each version's own rules, and then `chancery cluster upgrade`.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

use chancery_authority::{Row, RowKey, State, Table};
use chancery_consensus::{LogPosition, OlderData, Survivor};
use chancery_credential::Revision;
use chancery_tests::released::{LATEST, commits_with, unpack_scenario};

const NODES: [&str; 3] = ["node", "dev-node-2", "dev-node-3"];

/// The tables that differ because the oracle's nodes ran: time passed, and each registered its keys.
const CHANGED_BY_RUNNING: [Table; 7] = [
    Table::Clock,
    Table::WallClock,
    Table::Meta,
    Table::Epoch,
    Table::SigningKey,
    Table::IssuingCa,
    Table::Request,
];

/// The rows of a state, without the listed differences.
fn comparable(state: &State) -> BTreeMap<RowKey, Row> {
    let rows = state
        .rows()
        .filter(|row| !CHANGED_BY_RUNNING.contains(&row.key().table()));
    let rows = rows.map(|mut row| {
        match &mut row {
            Row::Version(version) => version.raised_at = Revision(0),
            Row::Node(node) => Arc::make_mut(node).newest_signing_key = None,
            // The oracle's leader tried to fetch the bundle.
            Row::TrustDomain(domain) => Arc::make_mut(domain).failure = None,
            // This is the time at which the version was raised.
            Row::Person(person) => Arc::make_mut(person).logged_in_at = 0,
            // Today's rules record who suspended, also for an entry from before cluster version 12.
            Row::Suspension(_, suspension) => suspension.by.clear(),
            _ => {}
        }
        (row.key(), row)
    });
    rows.collect()
}

/// Migrates the node with the longest log, and returns its state.
fn migrate(home: &Path) -> Survivor {
    let paths = NODES.map(|node| home.join("cluster").join(node).join("data"));
    let paths = Vec::from_iter(paths.iter().filter(|path| path.exists()));
    let open = |path| OlderData::open(path).unwrap().unwrap();
    let positions = Vec::from_iter(
        paths
            .iter()
            .map(|path| open(path).position(&BTreeSet::new()).unwrap()),
    );
    let source = LogPosition::source(&positions);
    let source = paths[positions.iter().position(|it| Some(it) == source).unwrap()];
    open(source).migrate(&positions).unwrap();
    Survivor::open(source).unwrap()
}

#[test]
fn every_migrated_state_equals_that_of_a_replay_and_an_upgrade_under_0_12_0() {
    let commits = commits_with("scenarios.tar.xz");
    let older = commits.iter().filter(|commit| *commit != LATEST);
    let scenarios = older.flat_map(|commit| [(&**commit, "behind"), (commit, "three")]);
    let mut differences = Vec::new();
    for (commit, scenario) in scenarios.chain([(LATEST, "per-node-keys")]) {
        let home = unpack_scenario(commit, scenario);
        let (migrated, oracle) = (
            migrate(home.path()),
            Survivor::open(&home.path().join("oracle")).unwrap(),
        );
        assert!(migrated.state().is_current());
        let (found, expected) = (comparable(migrated.state()), comparable(oracle.state()));
        assert!(expected.len() > 20, "{commit} {scenario}");
        for key in BTreeSet::from_iter(found.keys().chain(expected.keys())) {
            let (found, expected) = (found.get(key), expected.get(key));
            if found != expected {
                differences.push(format!("{commit} {scenario}:\n  {found:?}\n  {expected:?}"));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
