//! Checks that the data fixture of each release has rows in all tables that the release knew.

use std::collections::BTreeSet;

use chancery_authority::Table;
use chancery_consensus::Survivor;
use chancery_tests::released::{commits_with, unpack};

/// The current build decodes each release's fixture, which covers all tables of that release.
#[test]
fn released_data_has_a_readable_row_in_every_table() {
    let releases = [
        ("9d3fb3d", Table::Request),
        ("4b39d5ea", Table::Pending),
        ("def14724", Table::Pending),
        ("b7da7d17", Table::Budget),
        ("a4ed1cda", Table::Budget),
        ("3c176629", Table::Prices),
        ("158392b8", Table::Prices),
        ("e2442ffe", Table::Prices),
        ("91ce9033", Table::Prices),
        ("7576f812", Table::Prices),
        ("eabbfc65", Table::HeldCall),
        ("5d12a0da", Table::Person),
        ("41b1f43f", Table::Pool),
    ];
    let listed = releases.map(|(commit, _)| commit.to_owned());
    assert_eq!(BTreeSet::from(listed), commits_with("data.tar.gz"));
    for (commit, newest) in releases {
        let home = unpack(commit);
        let survivor = Survivor::open(&home.path().join("cluster/node/data")).unwrap();
        let kept: BTreeSet<Table> = survivor
            .state()
            .rows()
            .map(|row| row.key().table())
            .collect();
        let known = Table::ALL.into_iter().filter(|table| *table <= newest);
        let missing: Vec<Table> = known.filter(|table| !kept.contains(table)).collect();
        assert_eq!(missing, [], "of {commit}");
    }
}
