//! What a check costs in a service's own process.

use chancery_benches::{
    followed::Followed,
    memory_miss::Walk,
    ratio::{Bound::AtMost, Ratio},
    raw,
    revoked::Revoked,
};
use chancery_tests::cluster::Cluster;

use crate::ROUNDS;

/// The number of revoked tokens.
const REVOKED: u32 = 10_000_000;

/// Measures token checks within a service's own process.
pub async fn in_process() -> Vec<Ratio> {
    let walk = Walk::new();
    let again = verified_again(&walk).await;
    println!("{REVOKED} revocations");
    let revoked = Revoked::of(REVOKED);
    let rounds = || 0..ROUNDS;
    vec![
        again,
        Ratio::of(
            "verify_cold_per_raw_verify",
            "judging a token that was never seen / checking its signature",
            AtMost(1.15),
            rounds().map(|_| raw::validation_us() / raw::verification_us()),
        ),
        Ratio::of(
            "check_10m_batch_per_dram_miss",
            "judging one of 16 tokens together, 10 million others revoked / one read of memory",
            AtMost(1.0),
            rounds().map(|_| revoked.batch_ns() / walk.miss_ns()),
        ),
        Ratio::of(
            "check_10m_single_per_dram_miss",
            "the same for a token that is asked about by itself",
            AtMost(1.3),
            rounds().map(|_| revoked.single_ns() / walk.miss_ns()),
        ),
        Ratio::of(
            "bytes_per_revocation",
            "of the view and of what watchers go on by, in memory",
            AtMost(26.0),
            [revoked.bytes_each()],
        ),
    ]
}

/// Measures repeated verification of known tokens by the SDK's verifier.
async fn verified_again(walk: &Walk) -> Ratio {
    println!("tokens that come again");
    let cluster = Cluster::of(1).await;
    let followed = Followed::of(&cluster).await;
    let rounds = (0..ROUNDS).map(|_| {
        let (verification, miss) = (followed.verification_ns(), walk.miss_ns());
        println!("  {verification:.0} ns; a read of memory: {miss:.0}");
        verification / miss
    });
    Ratio::of(
        "verify_cached_per_dram_miss",
        "verifying a token again, in a service's own process / one read of memory",
        AtMost(3.0),
        rounds,
    )
}
