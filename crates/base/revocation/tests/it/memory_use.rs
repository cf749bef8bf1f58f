//! A set of revoked ids that has grown frees its previous memory.

use std::fs;

use chancery_credential::{
    ClusterId, EpochNumber, NodeNumber, Revision, SigningKey, SigningKeyNumber, TokenId,
};
use chancery_revocation::{Change, View};

const REVOKED: u64 = 4_000_000;
/// The memory allowed per revoked id, including the most recently replaced table.
const BYTES_EACH: u64 = 50;

#[test]
#[ignore = "under load or faults: make test-load"]
fn four_million_revoked_ids_use_at_most_50_resident_bytes_each() {
    if !chancery_testing::in_own_process() {
        return;
    }
    let view = View::new(ClusterId {
        generation: 1,
        random: 1,
    });
    let signing_key = SigningKeyNumber(1);
    let opened = Change::SigningKeyOpened {
        number: signing_key,
        node: NodeNumber(1),
        epoch: EpochNumber(1),
        opened_at: Revision(1),
        keys: Box::new(SigningKey::from_seed(&[7; 32]).public().into()),
    };
    view.publish_changes(Revision(1), &[opened]);
    let before = resident_bytes();
    for number in 0..REVOKED {
        let mut random = [0; 12];
        random[..8].copy_from_slice(&number.to_be_bytes());
        let revoked = Change::TokenRevoked(TokenId::new(signing_key, random));
        view.publish_changes(Revision(2 + number), &[revoked]);
    }
    let each = resident_bytes().saturating_sub(before) / REVOKED;
    assert!(each <= BYTES_EACH, "{each} bytes for each");
}

fn resident_bytes() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:"));
    let kibibytes = line.and_then(|line| line.split_whitespace().nth(1));
    kibibytes.unwrap().parse::<u64>().unwrap() * 1024
}
