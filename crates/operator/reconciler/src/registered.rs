//! Reads the current state of the parts of the registry that the files cover.

use std::collections::BTreeMap;

use chancery_admin::{
    Failure,
    agent::get_agent,
    pages::{self, ListRequest as _},
};
use chancery_client::{
    Client, reasons,
    v1::{self, principal::Kind},
};
use futures::{StreamExt, TryStreamExt, stream};

use crate::files::DesiredState;

/// How many agents are looked up at once.
const LOOKUPS: usize = 16;
const PAGE: u32 = 1_000;
/// How many look-ups a page of the list is worth. Look-ups of new agents are slow, because a node
/// limits the rate of a caller's refused requests.
const LOOKUPS_PER_PAGE: usize = 100;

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
        if !found.list_named_agents(client, desired).await? {
            found.look_up_named_agents(client, desired).await?;
        }
        Ok(found)
    }

    /// The agents that the files name, and that have not been found yet.
    fn missing<'a>(&self, desired: &'a DesiredState) -> Vec<&'a String> {
        let named = desired.agents.keys();
        named.filter(|id| !self.agents.contains_key(*id)).collect()
    }

    /// Finds the named agents in the list of all agents, for as long as that is cheaper than looking
    /// each one up. Returns whether the list was read to its end.
    async fn list_named_agents(
        &mut self,
        client: &Client,
        desired: &DesiredState,
    ) -> Result<bool, Failure> {
        let mut request = v1::ListRequest {
            page_size: PAGE,
            ..v1::ListRequest::default()
        };
        for _ in 0..self.missing(desired).len() / LOOKUPS_PER_PAGE {
            let (agents, next) = request.page(client).await?;
            let is_named = |spec: &v1::AgentSpec| desired.agents.contains_key(&spec.id);
            (agents.into_iter())
                .filter(|agent| agent.spec.as_ref().is_some_and(is_named))
                .for_each(|agent| self.add(agent));
            match next {
                Some(next) => request = next,
                None => return Ok(true),
            }
        }
        Ok(false)
    }

    async fn look_up_named_agents(
        &mut self,
        client: &Client,
        desired: &DesiredState,
    ) -> Result<(), Failure> {
        let looked_up = stream::iter(self.missing(desired)).map(|id| async move {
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
            .for_each(|agent| self.add(agent));
        Ok(())
    }

    fn add(&mut self, agent: v1::Agent) {
        let id = agent.spec.as_ref().map(|spec| spec.id.clone());
        self.agents.insert(id.unwrap_or_default(), agent);
    }
}
