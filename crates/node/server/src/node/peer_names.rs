//! Resolves the voters' host names in advance, because a new leader cannot wait for a slow DNS
//! server.

use chancery_consensus::Consensus;
use futures::future::join_all;

/// Periodically refreshes the DNS lookups of the voters' peer addresses. Exports the slowest
/// lookup's duration as a metric for `chancery doctor`. Never returns.
pub(super) async fn keep_resolved(consensus: Consensus) {
    loop {
        let mut voters = consensus.status().members;
        voters.retain(|member| member.voter);
        let lookups = (voters.iter()).map(|it| chancery_dial::refresh(&it.record.peer_address));
        let slowest = join_all(Vec::from_iter(lookups)).await.into_iter().max();
        metrics::gauge!("chancery_dns_lookup_seconds").set(slowest.unwrap_or_default());
        tokio::time::sleep(chancery_dial::REFRESH_INTERVAL).await;
    }
}
