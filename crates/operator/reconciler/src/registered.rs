//! Reads the current state of the parts of the registry that the files cover.

use std::collections::BTreeMap;

use chancery_admin::{Failure, agent::get_agent, pages};
use chancery_client::{
    Client, reasons,
    v1::{self, principal::Kind},
};
use futures::{StreamExt, TryStreamExt, stream};

use crate::files::DesiredState;

/// How many agents are looked up at once.
const LOOKUPS: usize = 16;
const PAGE: u32 = 1_000;

/// The current state of the registry.
#[derive(Debug, Default)]
pub struct Registered {
    pub owners: BTreeMap<String, v1::Owner>,
    pub grant_sets: BTreeMap<String, Vec<v1::Grant>>,
    /// Each service with its key thumbprints, by name.
    pub services: BTreeMap<String, (v1::Service, Vec<String>)>,
    /// The registered agents that the files name, or whose owner is in `complete.agents-of`.
    pub agents: BTreeMap<String, v1::Agent>,
}

impl Registered {
    pub async fn read(client: &Client, desired: &DesiredState) -> Result<Self, Failure> {
        // Check before the first change, which may be a removal, so that a refusal changes nothing.
        client.check_cluster_version().await?;
        let mut found = Self::default();
        let request = v1::ListOwnersRequest::default();
        pages::for_each(client, request, |owner| {
            found.owners.insert(owner.name.clone(), owner);
        })
        .await?;
        let request = v1::ListGrantSetsRequest::default();
        pages::for_each(client, request, |set| {
            found.grant_sets.insert(set.name, set.grants);
        })
        .await?;
        let request = v1::ListPrincipalsRequest::default();
        pages::for_each(client, request, |principal| {
            if let Some(Kind::Service(service)) = principal.kind {
                found
                    .services
                    .insert(service.name.clone(), (service, principal.key_thumbprints));
            }
        })
        .await?;
        for owner in &desired.complete.agents_of {
            let request = v1::ListRequest {
                owner: owner.clone(),
                page_size: PAGE,
                ..v1::ListRequest::default()
            };
            pages::for_each(client, request, |agent| {
                found.add(agent);
            })
            .await?;
        }
        let missing: Vec<&String> = (desired.agents.keys())
            .filter(|id| !found.agents.contains_key(*id))
            .collect();
        let looked_up = stream::iter(missing).map(|id| async move {
            match get_agent(client, id, String::new()).await {
                Ok(agent) => Ok(Some(agent)),
                Err(failure) if failure.reason == reasons::AGENT_UNKNOWN => Ok(None),
                Err(failure) => Err(failure),
            }
        });
        let looked_up: Vec<_> = looked_up.buffered(LOOKUPS).try_collect().await?;
        looked_up
            .into_iter()
            .flatten()
            .for_each(|agent| found.add(agent));
        Ok(found)
    }

    fn add(&mut self, agent: v1::Agent) {
        let id = agent.spec.as_ref().map(|spec| spec.id.clone());
        self.agents.insert(id.unwrap_or_default(), agent);
    }
}
