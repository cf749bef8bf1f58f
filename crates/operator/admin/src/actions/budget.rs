//! Sets or removes a budget.

use chancery_budget::{ALL_CONNECTIONS, Unit};
use chancery_client::{
    Client,
    v1::{self, budget_key::Subject},
};
use chancery_connection::api_kind;

use crate::{
    Failure, Reporter, Warning, agent,
    budget::{find, send_budget, syntax::subject_of},
    connection::{
        Registry,
        delivery::{self, Delivery},
    },
    pages, price,
    write::{CommittedView, WriteOptions},
};

/// A change to one budget.
pub struct SetBudget {
    /// Identifies the budget. If its subject is an agent, it must be given as a full SPIFFE ID.
    pub key: v1::BudgetKey,
    /// `None` removes the budget.
    pub limit: Option<u64>,
    /// The rule for how much of the budget a model call reserves in advance. `None` keeps the
    /// budget's current rule.
    pub rule: Option<v1::ReservationRule>,
    /// Whether the subject is a person. People are not in the registry, so this skips the warning
    /// about an unregistered subject.
    pub is_person: bool,
}

pub struct BudgetSet {
    pub previous_limit: Option<u64>,
    pub committed: CommittedView,
    /// Whether each gateway has received the change. Pass it to [`delivery::report`].
    pub gateways: Vec<Delivery>,
}

impl SetBudget {
    /// Sends the budget change, and waits until the gateways have received it. Before sending,
    /// calls `check(exists)`, where `exists` is true if the budget already exists. An error from
    /// `check` cancels the change.
    pub async fn run(
        &self,
        client: &Client,
        write: &WriteOptions,
        check: impl FnOnce(bool) -> Result<(), Failure>,
        notes: &dyn Reporter,
    ) -> Result<BudgetSet, Failure> {
        let (key, limit, rule) = (&self.key, self.limit, self.rule);
        let registry = Registry::read(client, String::new()).await?;
        if key.connection != ALL_CONNECTIONS {
            registry.get(&key.connection)?;
        }
        if limit.is_some()
            && let Some((cause, text)) =
                coverage_warning(key, registry.specs(), |it| registry.is_model_api(it))
        {
            notes.warn(cause, &text);
        }
        if limit.is_some() && !self.is_person && !has_known_subject(client, key).await? {
            let subject = subject_of(key);
            let text = format!("warning: {subject} is not registered, so check the name");
            notes.warn(Warning::UnknownSubject, &text);
        }
        let previous = find(client, key).await?.filter(|it| !it.is_default());
        check(previous.is_some())?;
        if limit.is_some() && Unit::of(key) == Unit::Nanodollars {
            let covered = price::covered_by(&registry, &key.connection);
            price::import_missing(client, &covered, notes).await;
        }
        let write = write.request()?;
        let committed = send_budget(client, &write, key.clone(), limit, rule).await?;
        let committed = write.committed(Some(committed)).await?;
        let previous_limit = previous.as_ref().map(|it| it.limit);
        let keeps_rule = rule.is_none() || rule == previous.map(|it| it.reservation());
        // Gateways are sent nothing if nothing has changed.
        let awaited = match previous_limit == limit && keeps_rule {
            true => "",
            false => committed.consistency_token.as_str(),
        };
        let gateways = delivery::wait_for_budget(client, awaited).await;
        let gateways = gateways.map_err(super::not_listed)?;
        Ok(BudgetSet {
            previous_limit,
            committed: delivery::qualify(committed, &gateways),
            gateways,
        })
    }
}

async fn has_known_subject(client: &Client, key: &v1::BudgetKey) -> Result<bool, Failure> {
    match &key.subject {
        Some(Subject::Agent(id)) => agent::exists(client, id).await,
        Some(Subject::Owner(name)) => {
            let owners = pages::all(client, v1::ListOwnersRequest::default()).await?;
            Ok(owners.iter().any(|it| it.name == *name))
        }
        subject => Ok(subject.is_some()),
    }
}

/// Returns a warning if a budget may not work as the user expects, because a connection is not
/// known as a model API. There are two cases:
///
/// - The budget is for all model APIs, so it does not cover that connection.
/// - The budget limits that connection's tokens, so it refuses calls whose usage cannot be counted.
pub fn coverage_warning<'a>(
    key: &v1::BudgetKey,
    connections: impl Iterator<Item = &'a v1::ConnectionSpec>,
    has_prices: impl Fn(&str) -> bool,
) -> Option<(Warning, String)> {
    let mut others = connections.filter(|it| !api_kind(it).is_model_api() && !has_prices(&it.name));
    if key.connection == ALL_CONNECTIONS {
        let others = Vec::from_iter(
            others
                .filter(|it| it.mcp_path.is_empty())
                .map(|it| &*it.name),
        );
        let text = format!(
            "not covered, because they are not known as model APIs and have no prices: {}",
            others.join(", ")
        );
        return (!others.is_empty()).then_some((Warning::NotCovered, text));
    }
    let text = "warning: this connection is not known as a model API. Calls whose usage cannot be \
                counted are refused";
    (Unit::of(key) == Unit::Tokens && others.any(|it| it.name == key.connection))
        .then(|| (Warning::Unmetered, text.to_owned()))
}
