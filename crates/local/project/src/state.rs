//! What `chancery run` reads from the cluster.

use std::{collections::BTreeMap, net::TcpStream, path::PathBuf};

use chancery_admin::{
    ClusterAccess, Failure, Kind, agent,
    budget::{self, syntax::Measure},
    caller::in_domain,
    connection::{Registry, definition::hosts_of},
};
use chancery_budget::ALL_CONNECTIONS;
use chancery_client::{
    Client,
    v1::{self, budget_key::Subject},
};
use chancery_connection::{ApiKind, api_kind};
use chancery_devcluster::personal;
use chancery_signin::login::person::is_person;
use chancery_supervisor::{logged_in, outside::Writable};

use crate::{connections::spare, directory::GITHUB};

/// The key of an agent's daily budget for all models.
pub(crate) fn budget_key(agent: String) -> Result<v1::BudgetKey, Failure> {
    daily_budget_key(Subject::Agent(agent))
}

pub(crate) fn daily_budget_key(subject: Subject) -> Result<v1::BudgetKey, Failure> {
    let measure: Measure = "usd/day".parse().map_err(Failure::local)?;
    Ok(measure.key(subject, ALL_CONNECTIONS))
}

pub(crate) struct ClusterState {
    /// The profile's real path.
    pub(crate) profile: PathBuf,
    /// `None` until the personal cluster is created.
    pub(crate) client: Option<Client>,
    pub(crate) registry: Registry,
    /// The connections whose API keys `chancery run` has deleted, and that can be reused for
    /// another key. Maps each connection's name to the revision at which its key was deleted.
    spare: BTreeMap<String, u64>,
    /// The person who is logged in. They cannot read the registry.
    pub(crate) person: Option<v1::Person>,
}

impl ClusterState {
    /// Starts the personal cluster, if it exists and is the one to use.
    pub(crate) async fn read(given: Option<PathBuf>) -> Result<Self, Failure> {
        let mut state = Self {
            profile: PathBuf::new(),
            client: None,
            registry: Registry::default(),
            spare: BTreeMap::new(),
            person: None,
        };
        let access = ClusterAccess::new(given, Vec::new(), None, None, None);
        let Some(profile) = access.profile() else {
            let profile = personal::directory()?.join("profile");
            state.profile = Writable::default().follow(&profile).unwrap_or(profile);
            return Ok(state);
        };
        access.try_profile()?;
        state.profile = profile.canonicalize().map_err(Failure::local)?;
        let is_personal = personal::directory().is_ok_and(|it| it.join("profile") == profile)
            || personal::is_personal(&profile);
        if is_personal {
            personal::start(|| false).await?;
        } else if let Some(advice) = chancery_devcluster::restart_advice(&profile) {
            return Err(Failure::new(Kind::Outage, advice));
        }
        let client = access.client()?;
        if is_person(&access) {
            state.person = Some(logged_in(&client).await?);
            state.client = Some(client);
            return Ok(state);
        }
        state.registry = Registry::read(&client, String::new()).await?;
        state.spare = spare(&state.profile, &state.registry);
        let mut addresses = state.registry.gateways.iter().flat_map(|it| &it.addresses);
        let has_no_gateway = || !addresses.any(|it| TcpStream::connect(it).is_ok());
        if is_personal {
            personal::start(has_no_gateway).await?;
        }
        state.client = Some(client);
        Ok(state)
    }

    pub(crate) fn access(&self) -> ClusterAccess {
        let profile = self.client.as_ref().map(|_| self.profile.clone());
        ClusterAccess::new(profile, Vec::new(), None, None, None)
    }

    /// Whether the cluster is the user's alone, so that it may hold the user's own keys.
    pub(crate) fn is_private(&self) -> bool {
        self.client.is_none() || chancery_devcluster::directory_of(&self.profile).is_some()
    }

    pub(crate) fn is_personal(&self) -> bool {
        self.client.is_none() || personal::is_personal(&self.profile)
    }

    /// The connection with this name. `None` if it does not exist, or is spare (its key was
    /// deleted).
    pub(crate) fn connection(&self, name: &str) -> Option<&v1::ConnectionSpec> {
        self.registry
            .spec(name)
            .ok()
            .filter(|_| !self.spare.contains_key(name))
    }

    /// The connection for a host, preferably the one called `name`.
    pub(crate) fn connection_for(&self, host: &str, name: &str) -> Option<&v1::ConnectionSpec> {
        let specs = self
            .registry
            .specs()
            .filter(|it| !self.spare.contains_key(&it.name));
        let specs = specs.filter(|it| hosts_of(it).iter().any(|it| it == host));
        specs.min_by_key(|it| it.name != name)
    }

    /// The hosts whose repositories can be granted.
    pub(crate) fn git_hosts(&self) -> Vec<String> {
        let specs = self.registry.specs();
        let hosts = specs
            .filter(|it| api_kind(it) == ApiKind::GitHub)
            .flat_map(hosts_of);
        hosts.chain([GITHUB.to_owned()]).collect()
    }

    pub(crate) async fn has_agent(&self, name: &str) -> Result<bool, Failure> {
        let Some(client) = &self.client else {
            return Ok(false);
        };
        let id = in_domain(&self.registry.trust_domain, name)?;
        agent::exists(client, &id).await
    }

    /// The agent's daily budget for all models, in nanodollars.
    pub(crate) async fn budget_of(&self, name: &str) -> Result<Option<u64>, Failure> {
        let Some(client) = &self.client else {
            return Ok(None);
        };
        let key = budget_key(in_domain(&self.registry.trust_domain, name)?)?;
        Ok(budget::find(client, &key).await?.map(|it| it.limit))
    }
}
