//! What a token for an OAuth client costs a node.

use chancery_benches::{
    over_https::OverHttps,
    ratio::{Bound::AtMost, Ratio},
    raw,
};

/// More rounds than in the other benchmarks, because each is short.
const ROUNDS: usize = 15;

/// Measures token issuance at the OAuth endpoint.
pub async fn over_https() -> Vec<Ratio> {
    println!("tokens over HTTPS");
    let node = OverHttps::begin().await;
    let mut certificate = Vec::new();
    for _ in 0..ROUNDS {
        let grpc = node.grpc_us().await;
        let by_certificate = node.certificate_us().await;
        let by_assertion = node.assertion_us().await;
        let verification = raw::busy_p256_verification_us();
        println!(
            "  {grpc:.0} µs by gRPC, {by_certificate:.0} by certificate, {by_assertion:.0} by \
             assertion; a verification: {verification:.0}"
        );
        certificate.push(by_certificate / grpc);
    }
    vec![Ratio::of(
        "https_mint_per_grpc",
        "node's processor time for a token over HTTPS by certificate / by a call of gRPC",
        AtMost(1.3),
        certificate,
    )]
}
