//! Asks the gateways whether they can decrypt a secret, and whether a change has reached them.

use std::time::Duration;

use chancery_client::{Client, v1};
use chancery_connection::GatewayStatus;
use chancery_credential::ConsistencyToken;
use futures::future::join_all;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::Registry;
use crate::{Failure, Reporter, Warning, write::CommittedView};

/// How long a gateway may take to receive a change.
const TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What one address of a gateway answered.
pub struct Probe<'a> {
    pub gateway: &'a v1::Gateway,
    pub address: &'a str,
    pub status: Result<GatewayStatus, String>,
}

/// Fetches the status from every address of every gateway once.
pub async fn probe(gateways: &[v1::Gateway]) -> Vec<Probe<'_>> {
    probe_until(gateways, |_| true).await
}

/// Polls each gateway address until its status satisfies `is_final`, a request fails, or
/// [`TIMEOUT`] passes.
async fn probe_until(
    gateways: &[v1::Gateway],
    is_final: impl Fn(&GatewayStatus) -> bool,
) -> Vec<Probe<'_>> {
    let addresses = Vec::from_iter(gateways.iter().flat_map(|it| it.addresses.clone()));
    crate::cluster::resolve_all(&addresses).await;
    let (deadline, is_final) = (Instant::now() + TIMEOUT, &is_final);
    let mut probes = Vec::new();
    for gateway in gateways {
        probes.extend(gateway.addresses.iter().map(|address| async move {
            loop {
                let status = GatewayStatus::fetch(gateway, address).await;
                if status.as_ref().map_or(true, is_final) || Instant::now() >= deadline {
                    return Probe {
                        gateway,
                        address,
                        status,
                    };
                }
                sleep(POLL_INTERVAL).await;
            }
        }));
    }
    join_all(probes).await
}

/// Fails if a gateway that answered its probe lacks the sealing key `key_id`.
pub fn require_key(probes: &[Probe<'_>], key_id: &str) -> Result<(), Failure> {
    for probe in probes {
        if let Ok(status) = &probe.status
            && !status.key_ids.iter().any(|id| id == key_id)
        {
            return Err(Failure::refused(format_args!(
                "gateway {} at {} could not open the secret, because it does not have sealing key \
                 {key_id}; nothing was changed",
                probe.gateway.name, probe.address
            ))
            .next(format_args!(
                "seal to a key that `chancery gateway keys DIR` prints on that gateway's machine, \
                 or copy `{key_id}.key` into its `sealing-keys` directory"
            )));
        }
    }
    Ok(())
}

/// Whether the gateway at one address has received a change and can use it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum State {
    #[serde(rename = "ready")]
    Ready,
    #[serde(rename = "not ready")]
    NotReady,
    #[serde(rename = "behind")]
    Behind,
    #[serde(rename = "unreachable")]
    Unreachable,
    #[serde(rename = "cannot open")]
    CannotOpen,
    /// Its release is older than any that the nodes serve.
    #[serde(rename = "too old")]
    TooOld,
}

impl Probe<'_> {
    /// Whether this gateway has received, and can use, the connection changes at `revisions`.
    pub fn state(&self, revisions: &[u64]) -> State {
        let status = self.status.as_ref();
        status.map_or(State::Unreachable, |status| state(status, revisions))
    }
}

fn state(status: &GatewayStatus, revisions: &[u64]) -> State {
    let mut revisions = revisions.iter();
    if status.known_version().is_none() {
        State::TooOld
    } else if (revisions.clone()).any(|it| status.unusable_revisions.contains(it)) {
        State::CannotOpen
    } else if !status.ready {
        State::NotReady
    } else if revisions.any(|revision| *revision > status.revision) {
        State::Behind
    } else {
        State::Ready
    }
}

/// Whether a change has reached one address of a gateway.
#[derive(Debug, Serialize)]
pub struct Delivery {
    name: String,
    address: String,
    pub state: State,
    error: Option<String>,
}

/// Waits, up to a timeout, until the reachable gateways have the named connections at their
/// revisions in `registry`. Returns the state of each gateway address.
pub async fn wait(registry: &Registry, names: &[&str]) -> Vec<Delivery> {
    let changed = names.iter().filter_map(|name| registry.find(name));
    let revisions: Vec<u64> = changed.map(|it| it.changed_revision).collect();
    wait_until(registry, |status| state(status, &revisions)).await
}

/// Waits until the reachable gateways have the change of a budget or a price that has this
/// consistency token. With an empty token, it waits only until they are ready.
pub async fn wait_for_budget(
    client: &Client,
    consistency_token: &str,
) -> Result<Vec<Delivery>, Failure> {
    let registry = Registry::read(client, consistency_token.to_owned()).await?;
    let revision = consistency_token.parse::<ConsistencyToken>();
    let revision = revision.map_or(0, |token| token.revision.0);
    let state_of = |status: &GatewayStatus| match state(status, &[]) {
        State::Ready if status.state_revision < revision => State::Behind,
        state => state,
    };
    Ok(wait_until(&registry, state_of).await)
}

async fn wait_until(
    registry: &Registry,
    state_of: impl Fn(&GatewayStatus) -> State,
) -> Vec<Delivery> {
    let is_final = |status: &GatewayStatus| {
        matches!(
            state_of(status),
            State::Ready | State::CannotOpen | State::TooOld
        )
    };
    let delivery = |probe: Probe<'_>| Delivery {
        name: probe.gateway.name.clone(),
        address: probe.address.to_owned(),
        state: probe.status.as_ref().map_or(State::Unreachable, &state_of),
        error: probe.status.err(),
    };
    let probes = probe_until(&registry.gateways, is_final).await;
    probes.into_iter().map(delivery).collect()
}

/// Downgrades the reported state to `committed` if a gateway still serves without the change.
pub fn qualify(mut committed: CommittedView, deliveries: &[Delivery]) -> CommittedView {
    if deliveries
        .iter()
        .any(|it| matches!(it.state, State::Behind | State::CannotOpen | State::TooOld))
    {
        (committed.state, committed.at_most_ms) = ("committed", None);
        (committed.gateways, committed.verifiers) = (false, false);
        "committed, not yet in effect at every gateway".clone_into(&mut committed.reached);
    }
    committed
}

/// Warns about each gateway that lacks the change, and fails if one cannot open a secret.
pub fn report(deliveries: &[Delivery], notes: &dyn Reporter) -> Result<(), Failure> {
    if deliveries.is_empty() {
        notes.warn(
            Warning::GatewayBehind,
            "no gateway is registered, so agents cannot use connections yet: see `chancery \
             gateway --help`",
        );
    }
    for delivery in deliveries {
        let problem = match (delivery.state, &delivery.error) {
            (State::Ready, _) => continue,
            (State::CannotOpen, _) => {
                "cannot open the secret, or cannot use the provider".to_owned()
            }
            (State::TooOld, _) => "is too old for this cluster: upgrade it".to_owned(),
            (State::Behind, _) => "has not received the change yet".to_owned(),
            (State::NotReady, _) => "is not ready, and may not have the change yet".to_owned(),
            (State::Unreachable, error) => format!(
                "is unreachable from here, so the change is not confirmed there: {}",
                error.as_deref().unwrap_or_default()
            ),
        };
        let Delivery { name, address, .. } = delivery;
        notes.warn(
            Warning::GatewayBehind,
            &format!("gateway {name} at {address} {problem}"),
        );
    }
    if deliveries.iter().any(|it| it.state == State::CannotOpen) {
        return Err(Failure::needs_attention(
            "the change was made, but a gateway cannot open the secret",
        )
        .next(
            "read that gateway's log, and compare its keys in `chancery gateway list` with \
                 `chancery connection list`",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delivery_requires_a_ready_up_to_date_gateway_that_can_decrypt_the_secret() {
        let status = |ready| GatewayStatus {
            ready,
            revision: 9,
            state_revision: 9,
            key_ids: Vec::new(),
            unusable_revisions: vec![4],
            ..GatewayStatus::of_this_build()
        };
        assert_eq!(state(&status(true), &[3, 9]), State::Ready);
        assert_eq!(state(&status(true), &[3, 10]), State::Behind);
        assert_eq!(state(&status(true), &[4, 9]), State::CannotOpen);
        assert_eq!(state(&status(false), &[9]), State::NotReady);
        assert_eq!(state(&GatewayStatus::default(), &[9]), State::TooOld);
    }
}
