//! What connections demand of gateways, and what a gateway therefore receives.

use chancery_authority::{MONEY_BUDGETS, PERSON_BUDGETS, Requirements, State};
use chancery_budget::Unit;
use chancery_server_listener::caller::Caller;
use chancery_wire::api;
use tonic::Status;

use super::{Gateways, named_by_grants};

impl Gateways {
    pub(super) async fn requirements(
        &self,
        caller: &Caller,
        request: &api::ListRequirementsRequest,
    ) -> Result<api::ListRequirementsResponse, Status> {
        let read = |state: &State| {
            let mut all = state.requirements();
            if let Some(agent) = caller.identity.agent() {
                let own = named_by_grants(state, agent);
                all.retain(|it| own.iter().any(|own| own.name == it.connection));
            }
            all
        };
        let (all, revision) = self.replica.read_after(&request.min_revision, read).await?;
        let response = api::ListRequirementsResponse {
            consistency_token: self.replica.token_for(revision),
            requirements: all.iter().map(requirements_message).collect(),
            ..Default::default()
        };
        Ok(response)
    }
}

pub(super) fn requirements_message(requirements: &Requirements) -> api::ConnectionRequirements {
    let mut message = api::ConnectionRequirements {
        connection: requirements.connection.to_string(),
        capabilities: requirements
            .capabilities
            .iter()
            .map(|&it| it.to_owned())
            .collect(),
        is_model_api: requirements.is_model_api,
        routes: requirements.routes.to_string(),
        requires_provider_grants: Some(requirements.requires_provider_grants),
        ..Default::default()
    };
    let recording = message.recording.get_or_insert_default();
    recording.resources = requirements.recording.resources;
    recording.paths = requirements.recording.paths;
    recording.required = requirements.recording.required;
    message
}

/// Removes what a gateway with these capabilities cannot enforce.
pub(super) fn withhold(message: &mut api::WatchConfigurationResponse, capabilities: &[String]) {
    let is_met = |it: &api::ConnectionRequirements| {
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
    if !capabilities.iter().any(|it| it == PERSON_BUDGETS) {
        let each_person = Some(api::budget_key::Subject::EachPerson(true));
        registry.budgets.retain(|it| {
            it.key
                .as_ref()
                .is_some_and(|key| key.subject != each_person)
        });
    }
    if !capabilities.iter().any(|it| it == MONEY_BUDGETS) {
        registry
            .budgets
            .retain(|it| it.key.as_ref().map(Unit::of) != Some(Unit::Nanodollars));
    }
}
