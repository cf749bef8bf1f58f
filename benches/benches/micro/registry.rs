//! Measures changes of the replicated state, and the snapshot with which a verifier starts.

use std::hint::black_box;

use chancery_benches::revoked::Revoked;
use chancery_client::v1;
use chancery_revocation::{Change, Snapshot, View};
use chancery_server_minting::tokens::test_support::MinterFixture;
use criterion::{BatchSize, Criterion};
use prost::Message as _;

pub fn bench(criterion: &mut Criterion) {
    let (mut minter, mut number) = (MinterFixture::default(), 0_u64);
    criterion.bench_function("apply a registration, and publish it", |bencher| {
        bencher.iter(|| {
            number += 1;
            minter.register(&format!("worker-{number}"));
        });
    });
    let revoked = Revoked::of(100_000);
    criterion.bench_function("take a snapshot with 100,000 revocations", |bencher| {
        bencher.iter(|| revoked.view().snapshot());
    });
    let snapshot = revoked.view().snapshot();
    criterion.bench_function("install it", |bencher| {
        let fresh = || View::new(revoked.view().cluster_id());
        let install = |view: View| view.install(black_box(&snapshot)).unwrap();
        bencher.iter_batched(fresh, install, BatchSize::LargeInput);
    });
    let message = view_snapshot(&snapshot);
    criterion.bench_function("encode it for a watcher", |bencher| {
        bencher.iter(|| black_box(&message).encode_to_vec());
    });
    let encoded = message.encode_to_vec();
    criterion.bench_function("decode it", |bencher| {
        bencher.iter(|| v1::ViewSnapshot::decode(black_box(&encoded[..])).unwrap());
    });
}

/// The message that reports the revocations of a snapshot to a watcher.
fn view_snapshot(snapshot: &Snapshot) -> v1::ViewSnapshot {
    let revoked = |change: &Change| match change {
        Change::TokenRevoked(id) => Some(v1::ViewChange {
            change: Some(v1::view_change::Change::TokenRevoked(
                id.as_bytes().to_vec(),
            )),
        }),
        _ => None,
    };
    v1::ViewSnapshot {
        changes: snapshot.changes.iter().filter_map(revoked).collect(),
        ..v1::ViewSnapshot::default()
    }
}
