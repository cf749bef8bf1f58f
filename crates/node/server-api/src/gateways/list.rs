//! `ListConnections`: gateways and connections, without sealed secrets.

use std::{collections::BTreeSet, sync::Arc};

use chancery_authority::{ConnectionRecord, State};
use chancery_credential::SpiffeId;
use chancery_server_listener::caller::{Caller, QuotaKey};
use chancery_wire::v1;
use tonic::Status;

use super::{
    Gateways,
    messages::{connection_message, gateway_message, trust_domain},
};

impl Gateways {
    pub(super) async fn list(
        &self,
        caller: &Caller,
        request: &v1::ListConnectionsRequest,
    ) -> Result<v1::ListConnectionsResponse, Status> {
        let replica = &self.replica;
        replica.wait_for_min_revision(&request.min_revision).await?;
        let find = |state: &State| {
            let connections = match caller.identity.agent() {
                Some(agent) => named_by_grants(state, agent),
                None => state.connections().cloned().collect(),
            };
            let gateways: Vec<_> = state.gateways().cloned().collect();
            (connections, gateways, trust_domain(state))
        };
        let ((connections, gateways, trust_domain), revision) = replica.read_state(find).await?;
        let _permit = self.scheduler.take(QuotaKey::of(&caller.identity)).await;
        Ok(v1::ListConnectionsResponse {
            consistency_token: replica.token_for(revision),
            connections: (connections.iter())
                .filter_map(|record| connection_message(record))
                .collect(),
            gateways: gateways.iter().map(|it| gateway_message(it)).collect(),
            trust_domain,
            supports_api_kind: Some(true),
        })
    }
}

/// The connections whose exact audience an agent's grants have. A grant that is suspended or not
/// yet valid counts, so that the agent's proxy sends the request on and reports the refusal.
pub(crate) fn named_by_grants(state: &State, agent: &SpiffeId) -> Vec<Arc<ConnectionRecord>> {
    let Some(agent) = state.agent(agent) else {
        return Vec::new();
    };
    let sets = (agent.terms.grant_sets.iter()).filter_map(|name| state.grant_set(name));
    let grants = (agent.terms.grants.iter()).chain(sets.flat_map(|set| &set.grants));
    let names: BTreeSet<_> = grants
        .filter_map(|grant| grant.audience.connection_name())
        .collect();
    let records = names.into_iter().filter_map(|name| state.connection(name));
    records.cloned().collect()
}
