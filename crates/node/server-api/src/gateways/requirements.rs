//! What connections demand of gateways, and what a gateway therefore receives.

use chancery_authority::{MONEY_BUDGETS, Requirements, State};
use chancery_budget::Unit;
use chancery_server_listener::caller::Caller;
use chancery_wire::v1;
use tonic::Status;

use super::{Gateways, named_by_grants};

impl Gateways {
    pub(super) async fn requirements(
        &self,
        caller: &Caller,
        request: &v1::ListRequirementsRequest,
    ) -> Result<v1::ListRequirementsResponse, Status> {
        self.replica
            .wait_for_min_revision(&request.min_revision)
            .await?;
        let read = |state: &State| {
            let mut all = state.requirements();
            if let Some(agent) = caller.identity.agent() {
                let own = named_by_grants(state, agent);
                all.retain(|it| own.iter().any(|own| own.name == it.connection));
            }
            all
        };
        let (all, revision) = self.replica.read_state(read).await?;
        let mut response = v1::ListRequirementsResponse::default();
        response.consistency_token = self.replica.token_for(revision);
        response.requirements = all.iter().map(requirements_message).collect();
        Ok(response)
    }
}

pub(super) fn requirements_message(requirements: &Requirements) -> v1::ConnectionRequirements {
    let mut message = v1::ConnectionRequirements::default();
    message.connection = requirements.connection.to_string();
    message.capabilities = requirements
        .capabilities
        .iter()
        .map(|&it| it.to_owned())
        .collect();
    message.is_model_api = requirements.is_model_api;
    message.routes = requirements.routes.to_string();
    let recording = message.recording.get_or_insert_default();
    recording.resources = requirements.recording.resources;
    recording.paths = requirements.recording.paths;
    recording.required = requirements.recording.required;
    message
}

/// Removes what a gateway with these capabilities cannot enforce.
pub(super) fn withhold(message: &mut v1::WatchConfigurationResponse, capabilities: &[String]) {
    let is_met = |it: &v1::ConnectionRequirements| {
        it.capabilities.iter().all(|it| capabilities.contains(it))
    };
    let unmet = message.requirements.iter().filter(|it| !is_met(it));
    let withheld: Vec<_> = unmet.map(|it| &it.connection).collect();
    let Some(registry) = &mut message.registry else {
        return;
    };
    registry.connections.retain(|it| {
        it.spec
            .as_ref()
            .is_some_and(|spec| !withheld.contains(&&spec.name))
    });
    if !capabilities.iter().any(|it| it == MONEY_BUDGETS) {
        registry
            .budgets
            .retain(|it| it.key.as_ref().map(Unit::of) != Some(Unit::Nanodollars));
    }
}
