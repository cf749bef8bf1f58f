//! `WatchConfiguration`: the only call that returns sealed secrets.

use std::{sync::Arc, time::Duration};

use chancery_authority::{Connections, Holder, State};
use chancery_server_listener::{
    caller::{Caller, gateway_too_old},
    spawn_abort_on_drop::spawn_abort_on_drop,
};
use chancery_server_replica::Replica;
use chancery_wire::{cluster_version, v1};
use futures::{Stream, StreamExt as _, stream};
use tokio::{sync::Mutex, time::Instant};
use tonic::Status;

use super::{
    Gateways, accounts,
    messages::{connection_with_ciphertext, trust_domain},
    not_a_gateway,
    requirements::requirements_message,
};
use crate::budgets::{budget_message, price_list_message};

/// How often the read lease is checked while the state does not change.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// The minimum interval between snapshots for open streams, so that rapid changes share one.
const COALESCE: Duration = Duration::from_millis(250);

/// The newest snapshot that any stream of this node has taken. Streams share it, because the state is
/// locked while up to 50,000 budgets are collected.
#[derive(Default)]
pub(crate) struct Latest(Mutex<Option<Arc<Snapshot>>>);

struct Snapshot {
    /// The directory's connections just before the message was built. They are replaced whenever a
    /// connection or a budget's definition changes, and the state is never behind the directory.
    seen: Arc<Connections>,
    taken_at: Instant,
    message: v1::WatchConfigurationResponse,
}

struct Watcher {
    replica: Replica,
    latest: Arc<Latest>,
    caller: Caller,
    /// The connections of the last snapshot that was sent.
    seen: Option<Arc<Connections>>,
}

/// All connections and budgets, and again after each change. The stream ends with an error when the
/// caller is no longer a gateway, and when this node's state may be stale, which sends the gateway to
/// another node.
pub(super) async fn configuration(
    service: &Gateways,
    caller: Caller,
    capabilities: &[String],
) -> Result<impl Stream<Item = Result<v1::WatchConfigurationResponse, Status>> + use<>, Status> {
    // A gateway that comes from another node must not go back to an older secret.
    service.replica.next_read_lease().await?;
    let mut watcher = Watcher {
        replica: service.replica.clone(),
        latest: service.latest.clone(),
        caller,
        seen: None,
    };
    // Authorize first, so that a service that is not a gateway cannot trigger a snapshot.
    watcher.check_caller().await?;
    if cluster_version::of_gateway(watcher.caller.knows_version(), capabilities).is_none() {
        let needed = service.replica.consensus.read_state(State::version);
        return Err(gateway_too_old(needed).into());
    }
    let first = watcher.read().await?;
    let changes = stream::try_unfold(watcher, |mut watcher| async move {
        watcher.changed().await?;
        let message = watcher.read().await?;
        Ok::<_, Status>(Some((message, watcher)))
    });
    Ok(stream::iter([Ok(first)]).chain(changes))
}

impl Latest {
    /// A snapshot that is newer than the one with `seen`. A new stream gets a new one without delay.
    async fn after(
        &self,
        seen: Option<Arc<Connections>>,
        replica: &Replica,
    ) -> Result<Arc<Snapshot>, Status> {
        let mut latest = self.0.lock().await;
        if let (Some(latest), Some(seen)) = (&*latest, &seen) {
            if !Arc::ptr_eq(&latest.seen, seen) {
                return Ok(latest.clone());
            }
            tokio::time::sleep(COALESCE.saturating_sub(latest.taken_at.elapsed())).await;
        }
        let snapshot = Arc::new(Snapshot::take(replica).await?);
        *latest = Some(snapshot.clone());
        Ok(snapshot)
    }
}

impl Snapshot {
    async fn take(replica: &Replica) -> Result<Self, Status> {
        let seen = replica.consensus.directory().connections();
        let read = |state: &State| {
            let connections: Vec<_> = state.connections().cloned().collect();
            let budgets: Vec<_> = state.budgets_after(None).cloned().collect();
            let prices = connections.iter().filter_map(|it| state.prices(&it.name));
            let prices: Vec<_> = prices.cloned().collect();
            let cluster = (trust_domain(state), state.people_patterns());
            (
                connections,
                accounts::with_ciphertexts(state),
                budgets,
                prices,
                state.requirements(),
                cluster,
            )
        };
        let (
            (connections, accounts, budgets, prices, requirements, (trust_domain, people)),
            revision,
        ) = replica.read_state(read).await?;
        let registry = v1::WatchConnectionsResponse {
            consistency_token: replica.token_for(revision),
            connections: (connections.iter())
                .filter_map(|record| connection_with_ciphertext(record))
                .collect(),
            trust_domain,
            budgets: budgets.iter().map(|it| budget_message(it, None)).collect(),
        };
        let message = v1::WatchConfigurationResponse {
            registry: Some(registry),
            people,
            accounts,
            prices: prices.iter().map(|it| price_list_message(it)).collect(),
            requirements: requirements.iter().map(requirements_message).collect(),
            ..Default::default()
        };
        Ok(Self {
            seen,
            taken_at: Instant::now(),
            message,
        })
    }
}

impl Watcher {
    async fn read(&mut self) -> Result<v1::WatchConfigurationResponse, Status> {
        // A stream is polled only while its gateway reads, so it must not hold the lock itself.
        let (replica, latest) = (self.replica.clone(), self.latest.clone());
        let seen = self.seen.take();
        let snapshot =
            spawn_abort_on_drop(async move { latest.after(seen, &replica).await }).await?;
        self.seen = Some(snapshot.seen.clone());
        // Authorize the caller against a state at least as new as the one that the secrets came
        // from.
        self.check_caller().await?;
        Ok(snapshot.message.clone())
    }

    async fn changed(&self) -> Result<(), Status> {
        let consensus = &self.replica.consensus;
        loop {
            let revision = consensus.view().revision();
            let (connections, _) = self.replica.read(|| consensus.directory().connections())?;
            if (self.seen.as_ref()).is_none_or(|seen| !Arc::ptr_eq(&connections, seen)) {
                return Ok(());
            }
            let _ = tokio::time::timeout(CHECK_EVERY, consensus.wait_past(revision)).await;
        }
    }

    async fn check_caller(&self) -> Result<(), Status> {
        let is_gateway = |state: &State| {
            let holder = (self.caller.evidence.key()).and_then(|key| state.holder(key));
            matches!(holder, Some(Holder::Service(name)) if state.gateway(&name).is_some())
        };
        match self.replica.read_state(is_gateway).await? {
            (true, _) => Ok(()),
            (false, _) => Err(not_a_gateway(&self.caller)),
        }
    }
}
