//! `AwaitGateways`: waits until the nodes and the gateways enforce a change.

use std::time::Duration;

use chancery_consensus::Wait;
use chancery_credential::ConsistencyToken;
use chancery_machine::SystemClock;
use chancery_server_replica::{Replica, command::wait_limit, parse};
use chancery_wire::v1;
use tonic::Status;

pub(super) async fn await_gateways(
    replica: &Replica,
    request: v1::AwaitGatewaysRequest,
) -> Result<v1::AwaitGatewaysResponse, Status> {
    let began = SystemClock::boot();
    let within = wait_limit("wait_at_most", request.wait_at_most)?;
    let token: ConsistencyToken = parse::field("consistency_token", &request.consistency_token)?;
    // A gateway that is registered after the change knows it from the start.
    (replica.wait_for_token("consistency_token", &request.consistency_token)).await?;
    let has_gateways = may_have_gateways(replica).await;
    let wait = if has_gateways {
        Wait::Gateways
    } else {
        Wait::Nodes
    };
    let left = within.saturating_sub(SystemClock::boot().since(began).unwrap_or_default());
    let consensus = &replica.consensus;
    let enforcement = consensus.enforcement(token.revision, wait, left).await;
    let at_most = if has_gateways {
        enforcement.gateways_at_most
    } else {
        enforcement.at_most
    };
    Ok(v1::AwaitGatewaysResponse {
        enforced: enforcement.reaches(wait),
        has_gateways,
        at_most: at_most.and_then(|span| span.try_into().ok()),
    })
}

/// Whether a gateway is registered, or a removed one may still forward on its last lease.
async fn may_have_gateways(replica: &Replica) -> bool {
    let consensus = &replica.consensus;
    let (is_registered, removed_at) =
        consensus.read_state(|state| (state.has_gateways(), state.gateway_removed_at()));
    match removed_at {
        // A removal counts as enforced at gateways only once that lease has run out.
        Some(removal) if !is_registered => {
            let removal = consensus.enforcement(removal, Wait::Gateways, Duration::ZERO);
            !removal.await.reaches(Wait::Gateways)
        }
        _ => is_registered,
    }
}
