//! Enforces budgets. A call reserves from slices that this process has leased, and needs no round
//! trip while they last. `chancery-budget` does the accounting.

mod budget;
mod charge;
mod estimate;
mod leasing;
mod reserve;
#[cfg(test)]
mod simulation;

#[cfg(not(test))]
use std::time::Duration;
use std::{collections::HashMap, sync::Arc};

use chancery_budget::{ALL_CONNECTIONS, prices::Prices};
use chancery_client::v1::{self, budget_key::Subject};
use chancery_credential::{Claims, ConsistencyToken, GrantSetName, SpiffeId};
use parking_lot::RwLock;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use self::{budget::Budget, reserve::Pricing};
pub(crate) use self::{
    charge::{Charge, Funds, Unfinished},
    estimate::{Caching, Estimate},
    reserve::CoveringBudgets,
};
use crate::telemetry::Telemetry;

#[derive(Default)]
pub(crate) struct Budgets {
    table: RwLock<Arc<Table>>,
    /// Notified when a call begins to wait for a lease.
    demand: Arc<Notify>,
    finishing: CancellationToken,
}

#[derive(Default)]
struct Table {
    state: Option<ConsistencyToken>,
    by_id: HashMap<u64, Arc<Budget>>,
    by_connection: HashMap<String, Subjects>,
    /// The connections that budgets across all connections cover.
    model_apis: HashMap<String, Arc<Pricing>>,
    /// The patterns of people's SPIFFE IDs.
    people: Vec<String>,
}

impl Table {
    fn is_person(&self, id: &SpiffeId) -> bool {
        self.people.iter().any(|it| id.matches_pattern(it))
    }

    /// Every budget, and every person's share that is in use.
    fn all(&self) -> impl Iterator<Item = Arc<Budget>> {
        let defaults = self.by_connection.values().flat_map(|it| &it.each_person);
        self.by_id
            .values()
            .cloned()
            .chain(defaults.flat_map(|it| it.shares()))
    }
}

/// The budgets at one connection, or across all.
#[derive(Default)]
struct Subjects {
    /// Keyed by the agent's SPIFFE ID, and also by its template grant set's name, which appears in
    /// the tokens of agents that were created from it.
    agents: HashMap<String, Vec<Arc<Budget>>>,
    owners: HashMap<String, Vec<Arc<Budget>>>,
    each_person: Vec<Arc<Budget>>,
}

/// The time on a clock that also counts while the machine sleeps, so that no slice outlasts its period.
#[cfg(not(test))]
fn now() -> Duration {
    Duration::from_nanos(chancery_client::SystemClock::boot().0)
}

#[cfg(test)]
use self::simulation::now;

/// Unchanged prices are not compiled again. Prices that cannot be read leave every model unpriced.
fn pricing(
    connection: &str,
    configuration: &v1::WatchConfigurationResponse,
    previous: Option<&Arc<Pricing>>,
    telemetry: &Telemetry,
) -> Pricing {
    let list = configuration
        .prices
        .iter()
        .find(|it| it.connection == connection);
    let prices = match (list, previous) {
        (None, _) => Arc::default(),
        (Some(list), Some(previous)) if list.revision == previous.revision => {
            previous.prices.clone()
        }
        (Some(list), _) => Arc::new(Prices::new(&list.models).unwrap_or_else(|problem| {
            tracing::error!(connection, problem, "cannot use the prices");
            Prices::default()
        })),
    };
    let specs = configuration
        .registry
        .iter()
        .flat_map(|it| &it.connections)
        .flat_map(|it| &it.spec);
    let mut upstreams = specs
        .filter(|it| it.name == connection)
        .flat_map(|it| &it.upstreams);
    Pricing {
        connection: connection.to_owned(),
        revision: list.map_or(0, |it| it.revision),
        has_bedrock: upstreams.any(|it| it.host.contains("bedrock")),
        prices,
        spent: telemetry.budget_spent(connection, "nanodollars"),
    }
}

impl Budgets {
    /// Replaces the budgets with those in a node's message. A budget that still exists keeps its
    /// slice, unless the cluster was restored.
    pub(crate) fn update(
        &self,
        configuration: &v1::WatchConfigurationResponse,
        telemetry: &Telemetry,
    ) {
        let Some(message) = &configuration.registry else {
            return;
        };
        let previous = self.table.read().clone();
        let mut next = Table {
            state: message.consistency_token.parse().ok(),
            people: configuration.people.clone(),
            ..Table::default()
        };
        let is_same_cluster =
            previous.state.map(|it| it.lineage) == next.state.map(|it| it.lineage);
        for api in configuration
            .requirements
            .iter()
            .filter(|it| it.is_model_api)
        {
            let previous = previous
                .model_apis
                .get(&api.connection)
                .filter(|_| is_same_cluster);
            let pricing = pricing(&api.connection, configuration, previous, telemetry);
            next.model_apis
                .insert(api.connection.clone(), Arc::new(pricing));
        }
        for listed in &message.budgets {
            let Some(key) = &listed.key else { continue };
            let budget = match previous.by_id.get(&listed.id).filter(|_| is_same_cluster) {
                Some(budget) => budget.clone(),
                None => Arc::new(Budget::new(
                    listed.id,
                    key.clone(),
                    self.demand.clone(),
                    telemetry,
                )),
            };
            budget.set_terms(listed.limit, listed.reservation());
            let subjects = next
                .by_connection
                .entry(key.connection.clone())
                .or_default();
            let add = |to: &mut HashMap<String, Vec<_>>, name: &str| {
                to.entry(name.to_owned()).or_default().push(budget.clone());
            };
            match &key.subject {
                Some(Subject::Agent(agent)) => {
                    add(&mut subjects.agents, agent);
                    // An invalid name cannot be a template's.
                    if let Ok(agent) = agent.parse() {
                        add(
                            &mut subjects.agents,
                            GrantSetName::of_template(&agent).as_str(),
                        );
                    }
                }
                Some(Subject::Owner(owner)) => add(&mut subjects.owners, owner),
                Some(Subject::EachPerson(_)) => subjects.each_person.push(budget.clone()),
                None => {}
            }
            next.by_id.insert(listed.id, budget);
        }
        for (id, budget) in &previous.by_id {
            if next
                .by_id
                .get(id)
                .is_none_or(|kept| !Arc::ptr_eq(kept, budget))
            {
                budget.remove();
            }
        }
        *self.table.write() = Arc::new(next);
    }

    /// The prices at a model API.
    pub(crate) fn prices(&self, connection: &str) -> Option<Arc<Prices>> {
        self.table
            .read()
            .model_apis
            .get(connection)
            .map(|it| it.prices.clone())
    }

    /// Whether an agent acts for a person with this token.
    pub(crate) fn is_for_person(&self, token: &Claims) -> bool {
        !token.act.is_empty() && self.table.read().is_person(&token.sub)
    }

    /// The budgets of every person, agent, template and owner in the token, so that delegation evades
    /// no budget.
    pub(crate) fn covering(&self, connection: &str, token: &Claims) -> CoveringBudgets {
        let mut budgets: Vec<Arc<Budget>> = Vec::new();
        let table = self.table.read();
        let pricing = table.model_apis.get(connection);
        let scopes = [connection]
            .into_iter()
            .chain(pricing.map(|_| ALL_CONNECTIONS));
        for subjects in scopes.filter_map(|scope| table.by_connection.get(scope)) {
            let agents = [&token.sub]
                .into_iter()
                .chain(&token.act)
                .map(|it| it.as_str());
            let templates = token.set.iter().filter(|it| it.is_of_template());
            let agents = agents.chain(templates.map(|it| it.as_str()));
            let owners = token.own.iter().map(|it| subjects.owners.get(it.as_str()));
            let found = agents.map(|name| subjects.agents.get(name)).chain(owners);
            for budget in found.flatten().flatten() {
                if !budgets.iter().any(|known| Arc::ptr_eq(known, budget)) {
                    budgets.push(budget.clone());
                }
            }
            if !subjects.each_person.is_empty()
                && !token.act.is_empty()
                && table.is_person(&token.sub)
            {
                let own = subjects
                    .agents
                    .get(token.sub.as_str())
                    .map_or(&[][..], Vec::as_slice);
                let defaults = subjects
                    .each_person
                    .iter()
                    .filter(|it| !own.iter().any(|own| own.has_same_measure(it)));
                budgets.extend(defaults.map(|it| it.share_of(&token.sub)));
            }
        }
        // Calls wait for their budgets in one order, so that no two wait for each other.
        budgets.sort_unstable_by_key(|budget| budget.id);
        CoveringBudgets {
            pricing: pricing.filter(|_| !budgets.is_empty()).cloned(),
            budgets,
        }
    }
}

#[cfg(test)]
impl Budgets {
    /// Gives every budget a slice, as a cluster would in which only `left` remains of that budget.
    pub(crate) fn lease_all(&self, left: u64) {
        for budget in self.table.read().all() {
            let mut account = budget.account.lock();
            let sequence = account.report(budget.id, 1, now()).sequence;
            account.leased(&v1::SliceLease {
                size: Some(left),
                sequence,
                left,
                resets_in: std::time::Duration::from_secs(3_600).try_into().ok(),
                ..v1::SliceLease::default()
            });
        }
    }

    /// The total spending that the next reports to the cluster would state.
    pub(crate) fn spent(&self) -> u64 {
        let spent = |budget: Arc<Budget>| budget.account.lock().report(budget.id, 1, now()).spent;
        self.table.read().all().map(spent).sum()
    }
}
