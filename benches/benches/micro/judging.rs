//! Measures token validation with zero, one million and ten million revoked tokens.

use std::hint::black_box;

use chancery_benches::{claims, expected, followed::Followed, key, now, revoked::Revoked};
use chancery_revocation::{Proof, validate};
use chancery_tests::cluster::Cluster;
use criterion::Criterion;
use tokio::runtime::Runtime;

pub fn bench(criterion: &mut Criterion) {
    for (count, name) in [
        (0, "none"),
        (1_000_000, "a million"),
        (10_000_000, "ten million"),
    ] {
        let revoked = Revoked::of(count);
        validate_facts(criterion, &revoked, name);
        if count == 0 {
            validate_new_token(criterion, &revoked);
            validate_known_token(criterion);
        }
    }
}

/// Validates tokens with cached signatures, using a verifier that follows a node.
fn validate_known_token(criterion: &mut Criterion) {
    let runtime = Runtime::new().unwrap();
    let (_cluster, mut followed) = runtime.block_on(async {
        let cluster = Cluster::of(1).await;
        let followed = Followed::of(&cluster).await;
        (cluster, followed)
    });
    criterion.bench_function("judge a token again", |bencher| {
        bencher.iter(|| followed.next_is_accepted());
    });
}

/// Validates a token for the first time: parses it, verifies its signature and checks its claims.
fn validate_new_token(criterion: &mut Criterion, revoked: &Revoked) {
    let claims = claims();
    let token = key().token(&claims).unwrap();
    let expected = expected();
    let proof = Proof {
        certificate: claims.cnf,
    };
    criterion.bench_function("judge a token, never seen", |bencher| {
        bencher.iter(|| validate(black_box(&token), &expected, &proof, revoked.view(), &now()));
    });
}

/// Validates token claims, without signature verification.
fn validate_facts(criterion: &mut Criterion, revoked: &Revoked, name: &str) {
    for (ancestors, depth) in [(0, "no ancestors"), (3, "three ancestors")] {
        let mut tokens = revoked.in_force(ancestors);
        criterion.bench_function(
            &format!("judge, {name} revoked, in force, {depth}"),
            |bencher| {
                bencher.iter(|| tokens.next_is_valid());
            },
        );
    }
    let mut tokens = revoked.in_force(0);
    criterion.bench_function(&format!("judge 16 together, {name} revoked"), |bencher| {
        bencher.iter(|| tokens.next_are_valid());
    });
    if let Some(mut tokens) = revoked.revoked() {
        criterion.bench_function(
            &format!("judge, {name} revoked, revoked itself"),
            |bencher| {
                bencher.iter(|| tokens.next_is_valid());
            },
        );
    }
}
