//! Measures the steps of a mint, and the parsing of a token.

use std::hint::black_box;

use chancery_benches::{claims, key};
use chancery_credential::{Audience, Grant, Scopes, UnverifiedToken};
use chancery_server_minting::tokens::test_support::MinterFixture;
use criterion::Criterion;

pub fn bench(criterion: &mut Criterion) {
    let minter = MinterFixture::default();
    criterion.bench_function("mint, in process", |bencher| {
        bencher.iter(|| minter.token());
    });
    for_people(criterion);
    let (key, claims) = (key(), claims());
    let mut buffer = Vec::with_capacity(2048);
    criterion.bench_function("mint, claims to text", |bencher| {
        bencher.iter(|| {
            buffer.clear();
            key.sign_token(black_box(&claims), &mut buffer).unwrap();
        });
    });
    let token = key.token(&claims).unwrap();
    criterion.bench_function("parse a token", |bencher| {
        bencher.iter(|| UnverifiedToken::parse(black_box(&token)).is_ok());
    });
    matching(criterion);
}

/// Measures mints for 10,000 people in turn, and two kinds of plain mints in the same cluster.
fn for_people(criterion: &mut Criterion) {
    let mut minter = MinterFixture::default();
    let (runs, instances) = (
        minter.run_for_people(10_000),
        minter.enrol_instances(10_000),
    );
    criterion.bench_function("mint among 10,000 people, always with one key", |bencher| {
        bencher.iter(|| minter.token());
    });
    for (name, keys) in [
        ("by 10,000 plain instances", instances),
        ("for each person", runs),
    ] {
        let mut keys = keys.iter().cycle();
        criterion.bench_function(&format!("mint among 10,000 people, {name}"), |bencher| {
            bencher.iter(|| minter.token_with(*keys.next().unwrap()));
        });
    }
}

/// Measures matching a request against 64 grants, the most that an agent can have. Only the last
/// grant permits the request.
fn matching(criterion: &mut Criterion) {
    let grants: Vec<Grant> = (0..64).map(grant).collect();
    let audience: Audience = "https://service-63.example/v1".parse().unwrap();
    let scopes: Scopes = "ledger:read ledger:write".parse().unwrap();
    criterion.bench_function("match the last of 64 grants", |bencher| {
        bencher.iter(|| {
            let permits = |grant: &&Grant| grant.permits(black_box(&audience), &scopes);
            grants.iter().find(permits).unwrap()
        });
    });
}

fn grant(number: u32) -> Grant {
    Grant {
        audience: format!("https://service-{number}.example/*")
            .parse()
            .unwrap(),
        scopes: vec!["mail:send".parse().unwrap(), "ledger:*".parse().unwrap()],
        max_ttl_seconds: 300,
        bearer: false,
        limited: None,
    }
}
