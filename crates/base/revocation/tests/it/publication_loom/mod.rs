//! Tests the order in which the revocation view publishes its updates to readers. Loom runs the
//! real view and validation code under every interleaving of a writer with readers, and with every
//! value that the memory orderings let a reader see.
//!
//! ```text
//! make suite NAME=loom
//! ```
//!
//! The test of each guarantee is followed by tests that inject ordering bugs, to show that the
//! model would detect them.

mod closing;
mod freshness;
mod opening;
mod suspension;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use chancery_credential::{
    ClusterId, Ed25519PublicKey, EpochNumber, NodeNumber, OwnerName, Revision, SigningKey,
    SigningKeyNumber, SpiffeId, Subject, TokenId,
};
use chancery_revocation::{BootTime, Change, Facts, Limits, Now, Verdict, View, validate_facts};

const LIMITS: Limits = Limits {
    leeway: 2,
    ttl_cap: 900,
};
const R: Revision = Revision(2);
const BOUND: Duration = Duration::from_millis(50);

/// Keys and names that are created once, to keep cryptography out of the model's iterations.
struct Names {
    keys: [Ed25519PublicKey; 2],
    agent: SpiffeId,
    owners: [OwnerName; 1],
}

fn names() -> &'static Names {
    static NAMES: OnceLock<Names> = OnceLock::new();
    NAMES.get_or_init(|| Names {
        keys: [1, 2].map(|seed| SigningKey::from_seed(&[seed; 32]).public()),
        agent: "spiffe://example.org/agent".parse().unwrap(),
        owners: ["alice".parse().unwrap()],
    })
}

fn opening(number: u32, opened_at: u64) -> Change {
    Change::SigningKeyOpened {
        number: SigningKeyNumber(number),
        node: NodeNumber(1),
        epoch: EpochNumber(1),
        opened_at: Revision(opened_at),
        keys: Box::new(names().keys[number as usize - 1].into()),
    }
}

fn token_id(signing_key: u32) -> TokenId {
    TokenId::new(SigningKeyNumber(signing_key), [7; 12])
}

fn watermark(revision: u64) -> Change {
    Change::Watermark {
        subject: Subject::Agent(names().agent.clone()),
        revision: Revision(revision),
    }
}

/// The facts of a token for the test agent, signed by `signing_key`, with `revision` as `rev`.
fn facts(signing_key: u32, revision: u64) -> Facts<'static> {
    let names = names();
    Facts {
        key_id: names.keys[signing_key as usize - 1].key_id(),
        token_id: token_id(signing_key),
        revision: Revision(revision),
        subject: &names.agent,
        actors: &[],
        owners: &names.owners,
        grant_sets: &[],
        ancestors: &[],
        issued_at: 1000,
        expires_at: 1300,
    }
}

fn clock(milliseconds: u64) -> Now {
    Now {
        wall: 1010,
        boot: BootTime(milliseconds * 1_000_000),
    }
}

/// A view at `revision` with signing key 1 and `changes`, whose read lease starts at 0 ms.
fn view(changes: &[Change], revision: u64) -> Arc<View> {
    let view = View::new(ClusterId::default());
    view.publish_changes(Revision(1), &[opening(1, 1)]);
    view.publish_changes(Revision(revision), changes);
    view.publish_revision(Revision(revision));
    view.prove_fresh(BootTime(0), BOUND);
    Arc::new(view)
}

fn validated(facts: &Facts<'_>, view: &View, milliseconds: u64) -> Verdict<()> {
    validate_facts(facts, LIMITS, view, &clock(milliseconds))
}

/// A token signed by key 1, whose ancestor was signed by key 2.
fn derived() -> Facts<'static> {
    static ANCESTORS: OnceLock<[TokenId; 1]> = OnceLock::new();
    Facts {
        ancestors: ANCESTORS.get_or_init(|| [token_id(2)]),
        ..facts(1, 3)
    }
}
