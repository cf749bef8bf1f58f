//! Mints at a fixed rate, over all nodes.

use std::time::Instant;

use chancery_load::offer;
use chancery_tests::agent::mint_request;

use super::{Load, MintedToken};

/// The maximum number of mints that wait for a response; further ones are not sent on a machine
/// that is too slow.
const IN_FLIGHT: usize = 256;

pub async fn mint(load: &Load<'_>) {
    let caller = |turn: usize| &load.steady[turn % load.steady.len()];
    let offered = offer(
        load.rate,
        IN_FLIGHT,
        || load.is_over(),
        |turn| {
            let client = caller(turn.number).client.clone();
            async move {
                let began = Instant::now();
                let minted = client.mint(mint_request()).await;
                (turn.number, began.elapsed(), minted)
            }
        },
        |(turn, took, minted)| {
            if let Some(minted) = load.tally.note("mint", took, minted) {
                load.add(MintedToken::of(minted, caller(turn)));
            }
        },
    )
    .await;
    load.tally.skip("mint", offered.skipped);
}
