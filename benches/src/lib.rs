//! Code that the benchmarks share. This file provides a signing key, a revocation view that trusts
//! the key, and claims as large as those of a real token.
//!
//! For `make bench`:
//!
//! - the baselines: `raw` (the cost of signatures), `memory_miss`, `nginx`;
//! - the measurements: `load` (nodes under the load generator), `crowded` (a node with many
//!   agents), `followed` (the SDK's verifier), `revoked` (validation among many revocations),
//!   `routed` (single-use tokens), `over_https` (tokens for OAuth clients);
//! - the results: `ratio` (a measurement divided by its baseline), `plot`.
//!
//! For `make bench NAME=peers`: the servers `minimal`, `etcd`, `keycloak`, `redis`, `spire` and
//! `openbao`, connections to them (`foreign`), the load generator (`closed_loop`), and its results
//! (`sample`).
//!
//! For `make bench NAME=scale` and the overload benchmark: `cpu_group` and `open_loop`.
//!
//! For `make bench NAME=layers` and `make bench NAME=guard`: `counting`.

#![allow(clippy::cast_precision_loss)]

pub mod check_caller;
pub mod closed_loop;
pub mod counting;
pub mod cpu_group;
pub mod crowded;
pub mod etcd;
pub mod followed;
pub mod foreign;
pub mod keycloak;
pub mod load;
pub mod memory_miss;
pub mod minimal;
pub mod mint_caller;
pub mod nginx;
pub mod open_loop;
pub mod openbao;
pub mod over_https;
pub mod packages;
pub mod plot;
pub mod ratio;
pub mod raw;
pub mod redis;
pub mod reporting;
pub mod resident;
pub mod revoked;
pub mod routed;
pub mod sample;
pub mod spire;

use std::time::Duration;

use chancery_credential::{
    Claims, ClusterId, EpochNumber, NodeNumber, Revision, Scopes, SigningKey, SigningKeyNumber,
    Subject, TokenId,
};
use chancery_revocation::{BootTime, Change, Expectations, Now, View};

use crate::revoked::Revoked;

/// The same allocator as in nodes.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The `iss` of every token.
pub const ISSUER: &str = "https://chancery.bench.example";
/// How long a verifier may take until it is ready.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The fixed time of all benchmarks, seconds since the Unix epoch.
pub const TIME: u64 = 1_800_000_000;

/// The signing key of all benchmark tokens.
#[must_use]
pub fn key() -> SigningKey {
    SigningKey::from_seed(&[7; 32])
}

/// A fixed time just after the view was confirmed fresh.
#[must_use]
pub fn now() -> Now {
    Now {
        wall: TIME,
        boot: BootTime(1_000_000_000),
    }
}

/// A fresh revocation view with the active signing key, and watermarks for `revoked` other agents.
#[must_use]
pub fn view(revoked: u32) -> View {
    let view = View::new(ClusterId {
        generation: 1,
        random: 1,
    });
    let opened = Change::SigningKeyOpened {
        number: SigningKeyNumber(1),
        node: NodeNumber(1),
        epoch: EpochNumber(1),
        opened_at: Revision(1),
        keys: Box::new(key().public().into()),
    };
    view.publish_changes(Revision(1), &[opened]);
    let watermarks: Vec<Change> = (0..revoked)
        .map(|agent| Change::Watermark {
            subject: Subject::Agent(
                format!("spiffe://bench.example/dead/{agent}")
                    .parse()
                    .unwrap(),
            ),
            revision: Revision(2),
        })
        .collect();
    view.publish_changes(Revision(2), &watermarks);
    view.publish_revision(Revision(2));
    view.prove_fresh(now().boot, Duration::from_secs(2));
    view
}

/// What a service expects of every token.
#[must_use]
pub fn expected() -> Expectations {
    Expectations {
        issuer: ISSUER.to_owned(),
        audience: None,
        limits: Revoked::LIMITS,
    }
}

/// Claims of an ordinary token.
#[must_use]
pub fn claims() -> Claims {
    let agent: chancery_credential::SpiffeId = "spiffe://bench.example/agent/41".parse().unwrap();
    Claims {
        iss: ISSUER.to_owned(),
        sub: agent.clone(),
        aud: "https://ledger.example/v1".parse().unwrap(),
        client_id: agent,
        iat: TIME,
        exp: TIME + 300,
        jti: TokenId::new(SigningKeyNumber(1), [9; 12]),
        scope: "ledger:read ledger:write".parse::<Scopes>().unwrap(),
        rev: Revision(2),
        own: vec!["payments".parse().unwrap()],
        set: Vec::new(),
        anc: Vec::new(),
        act: Vec::new(),
        cnf: Some(chancery_credential::CertificateThumbprint::of_certificate(
            b"certificate",
        )),
        narrowed: None,
    }
}
