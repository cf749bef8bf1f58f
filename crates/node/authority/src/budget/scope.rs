//! Which connections a budget covers, and what else gateways apply to a connection.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use chancery_credential::ConnectionName;

use crate::connection::Connection;
use crate::state::State;

/// The connections whose calls a budget counts. Its text is a connection's name, or `*`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BudgetScope {
    /// Every model API, including those that are added later. Only for money.
    All,
    /// One connection.
    Connection(ConnectionName),
}

/// What gateways apply to a connection, besides its description and its budgets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Requirements {
    /// The connection.
    pub connection: ConnectionName,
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
        let current = self.connections().filter(|it| it.current.is_some());
        current
            .map(|record| Requirements {
                connection: record.name.clone(),
                is_model_api: self.is_model_api(&record.name),
                routes: record.routes.clone(),
                recording: record.recording,
                requires_provider_grants: record.requires_provider_grants,
            })
            .collect()
    }
}
