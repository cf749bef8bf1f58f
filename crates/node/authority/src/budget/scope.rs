//! Which connections a budget covers, and what that demands of gateways.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use chancery_credential::ConnectionName;

use super::{BudgetSubject, BudgetUnit};
use crate::connection::Connection;
use crate::connection::capability::{
    MONEY_BUDGETS, OPERATIONS, PERSON_BUDGETS, PROVIDER_GRANTS, REQUIRED_RECORDING,
};
use crate::state::State;

/// The connections whose calls a budget counts. Its text is a connection's name, or `*`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BudgetScope {
    /// Every model API, including those that are added later. Only for money.
    All,
    /// One connection.
    Connection(ConnectionName),
}

/// What a connection demands of gateways.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Requirements {
    /// The connection.
    pub connection: ConnectionName,
    /// A gateway that lacks one of these must not receive the connection.
    pub capabilities: Vec<&'static str>,
    /// Whether [`BudgetScope::All`] covers it.
    pub is_model_api: bool,
    /// The route file, or empty.
    pub routes: Arc<str>,
    /// What gateways record.
    pub recording: crate::Recording,
    /// Whether gateways refuse a provider operation that no grant allows.
    pub requires_provider_grants: bool,
}

impl BudgetScope {
    /// The connection, unless the budget is across all.
    #[must_use]
    pub const fn name(&self) -> Option<&ConnectionName> {
        match self {
            Self::All => None,
            Self::Connection(name) => Some(name),
        }
    }
}

impl FromStr for BudgetScope {
    type Err = <ConnectionName as FromStr>::Err;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "*" => Ok(Self::All),
            name => name.parse().map(Self::Connection),
        }
    }
}

impl fmt::Display for BudgetScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name().map_or("*", ConnectionName::as_str))
    }
}

impl State {
    pub(crate) fn current_connection(&self, name: &ConnectionName) -> Option<&Connection> {
        self.connection(name.as_str())?.current.as_ref()
    }

    /// Whether budgets across all connections cover this one.
    #[must_use]
    pub fn is_model_api(&self, name: &ConnectionName) -> bool {
        self.prices(name).is_some()
            || self
                .current_connection(name)
                .is_some_and(|connection| connection.spec.kind().is_model_api())
    }

    /// The requirements of every connection, in order.
    #[must_use]
    pub fn requirements(&self) -> Vec<Requirements> {
        let money = self
            .tables
            .budget_ids
            .keys()
            .filter(|key| key.unit == BudgetUnit::Nanodollars);
        let scopes: BTreeSet<_> = money.map(|key| key.connection.name()).collect();
        let keys = self.tables.budget_ids.keys();
        let of_people = keys.filter(|key| key.subject == BudgetSubject::EachPerson);
        let of_people: BTreeSet<_> = of_people.map(|key| key.connection.name()).collect();
        let of = |connection: &Connection| {
            let name = &connection.spec.name;
            let is_model_api = self.is_model_api(name);
            let mut capabilities = connection.required_capabilities();
            for (scopes, capability) in [(&scopes, MONEY_BUDGETS), (&of_people, PERSON_BUDGETS)] {
                if scopes.contains(&Some(name)) || is_model_api && scopes.contains(&None) {
                    capabilities.push(capability);
                }
            }
            let routes = self
                .connection(name.as_str())
                .map(|it| it.routes.clone())
                .unwrap_or_default();
            capabilities.extend((!routes.is_empty()).then_some(OPERATIONS));
            let recording = self.recording(name);
            capabilities.extend(recording.required.then_some(REQUIRED_RECORDING));
            let requires_provider_grants = self.requires_provider_grants(name);
            capabilities.extend(requires_provider_grants.then_some(PROVIDER_GRANTS));
            Requirements {
                requires_provider_grants,
                routes,
                recording,
                connection: name.clone(),
                capabilities,
                is_model_api,
            }
        };
        self.connections()
            .flat_map(|it| &it.current)
            .map(of)
            .collect()
    }
}
