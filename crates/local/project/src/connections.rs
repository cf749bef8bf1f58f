//! Stores a user's key, and moves a project from one connection to another.

use chancery_admin::{
    ClusterAccess, Failure, Reporter,
    actions::connection::Change,
    agent::{get_agent, update},
    budget::{list_budgets, send_budget},
    connection::{Registry, delivery, grants::holders, sealing_key},
    price::Stored,
    write::WriteRequest,
};
use chancery_client::{
    Client,
    api::{self, budget_key::Subject},
};
use chancery_connection::audience;

use crate::{
    keys::Key,
    setup::{REASON, until_committed},
};

/// Adds the connection or replaces its key, and returns its revision.
pub(crate) async fn store_key(
    access: &ClusterAccess,
    (spec, key): &(api::ConnectionSpec, Key),
    notes: &dyn Reporter,
) -> Result<u64, Failure> {
    let sealing_key = Some(sealing_key::choose(None, access)?);
    let change = Change::begin(access, until_committed(), notes).await?;
    let exists = change.registry.find(&spec.name).is_some();
    let stored = change.add(spec, sealing_key, key.input(), exists).await?;
    delivery::report(&stored.gateways, notes)?;
    let registry = Registry::read(&change.client, String::new()).await?;
    Ok(registry.get(&spec.name)?.changed_revision)
}

/// Gives a new connection the routes, recording settings, policy and prices of the one that it succeeds.
pub(crate) async fn copy_settings(
    client: &Client,
    from: &str,
    to: &str,
    notes: &dyn Reporter,
) -> Result<(), Failure> {
    let (registry, write) = (Registry::read(client, String::new()).await?, || {
        WriteRequest::step(REASON)
    });
    let connection = || to.to_owned();
    if !registry.routes(from).is_empty() {
        let routes = registry.routes(from).to_owned();
        let request = api::PutRoutesRequest {
            connection: connection(),
            routes,
            ..Default::default()
        };
        write()?.send(client.send(request)).await?;
    }
    if registry.recording(from) != registry.recording(to) {
        let recording = registry.recording(from);
        let request = api::PutRecordingRequest {
            connection: connection(),
            recording,
            ..Default::default()
        };
        write()?.send(client.send(request)).await?;
    }
    if registry.requires_provider_grants(from) {
        let request = api::PutProviderPolicyRequest {
            connection: connection(),
            requires_grants: Some(true),
            ..Default::default()
        };
        write()?.send(client.send(request)).await?;
    }
    let mut prices = Stored::read(client, from, String::new()).await?.list;
    prices.connection = connection();
    if !prices.models.is_empty()
        && let Some(request) = Stored::read(client, to, String::new())
            .await?
            .request(prices, notes)?
    {
        write()?.send(client.send(request)).await?;
    }
    Ok(())
}

/// Moves all of an agent's grants and budgets, so that no call uses the previous key. Removes the previous
/// connection once nobody uses it.
pub(crate) async fn move_agent(
    client: &Client,
    id: &str,
    from: &str,
    to: &str,
) -> Result<(), Failure> {
    let request = api::ListBudgetsRequest {
        connection: from.to_owned(),
        ..Default::default()
    };
    for budget in list_budgets(client, request)
        .await?
        .into_iter()
        .filter_map(|it| it.budget)
    {
        let rule = budget.reservation.map(|_| budget.reservation());
        let mut key = budget.key.unwrap_or_default();
        if key.connection == from
            && !matches!(&key.subject, Some(Subject::Agent(other)) if other != id)
        {
            to.clone_into(&mut key.connection);
            send_budget(
                client,
                &WriteRequest::step(REASON)?,
                key,
                Some(budget.limit),
                rule,
            )
            .await?;
        }
    }
    let agent = get_agent(client, id, String::new()).await?;
    let mut spec = agent.spec.unwrap_or_default();
    let audiences = spec
        .grants
        .iter_mut()
        .flat_map(|it| [&mut it.audience, &mut it.limited_audience]);
    audiences
        .filter(|it| **it == audience(from))
        .for_each(|it| *it = audience(to));
    let write = WriteRequest::step(REASON)?;
    write
        .committed(
            update(client, &write, spec, agent.changed_at, false)
                .await?
                .committed,
        )
        .await?;
    if holders(client, &audience(from)).await.is_empty() {
        let request = api::RemoveConnectionRequest {
            name: from.to_owned(),
            ..Default::default()
        };
        WriteRequest::step(REASON)?
            .send(client.send(request))
            .await?;
    }
    Ok(())
}
