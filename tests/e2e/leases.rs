//! Checks the test harness's locks, which keep concurrent tests from sharing an address.

use std::collections::BTreeSet;

use chancery_testing::Lease;
use chancery_tests::network::Subnet;

#[test]
fn a_leased_number_is_exclusive_until_the_lease_is_dropped() {
    let kind = format!("number of process {}", std::process::id());
    let take = || Lease::any(&kind, 0..50, |_| true);
    let mut held: Vec<_> = (0..50).map(|_| take()).collect();
    let numbers: BTreeSet<u16> = held.iter().map(|(number, _)| *number).collect();
    assert_eq!(numbers.len(), 50);
    let (released, lease) = held.remove(7);
    drop(lease);
    // A process that another test is starting holds a copy of the socket for a moment.
    let _again = Lease::take(&format!("{kind}/{released}"));
}

#[test]
fn more_than_256_clusters_get_distinct_addresses() {
    let subnets: Vec<Subnet> = (0..300).map(|_| Subnet::lease()).collect();
    let addresses: BTreeSet<_> = subnets.iter().map(|subnet| subnet.address(1)).collect();
    assert_eq!(addresses.len(), subnets.len());
}
