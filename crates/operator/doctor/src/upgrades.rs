//! Says whether the cluster is ready for a rolling upgrade to this release, and which gateways are
//! too old. These checks also work against the previous release.

use chancery_admin::{Notes, connection::delivery::Probe, time::instant};
use chancery_client::{
    Client,
    v1::{self, issuer::State},
};
use chancery_server::{CLUSTER_VERSION, KeySchedule, MIN_CLUSTER_VERSION};

use crate::finding::Finding;

/// Reports a cluster whose nodes cannot be upgraded one at a time.
pub(crate) async fn nodes(client: &Client, cluster_version: u32) -> Option<Finding> {
    if cluster_version < MIN_CLUSTER_VERSION {
        let what = format!(
            "the cluster is not ready for a rolling upgrade to this release, because its version \
             is {cluster_version}, and {MIN_CLUSTER_VERSION} is needed"
        );
        let next = "upgrade every node to 0.12.0, run `chancery cluster upgrade` with that release, and \
             check again; or stop all nodes and migrate their data, as the upgrade guide \
             describes";
        return Some(Finding::warning(None, what, next));
    }
    let keys = match client.send(v1::ListKeysRequest::default()).await {
        Ok(keys) => keys.issuers,
        Err(error) => {
            let what = format!("the signing keys were not checked: {error}");
            return Some(Finding::warning(None, what, "run `chancery doctor` again"));
        }
    };
    if !signs_with_per_node_keys(&keys) {
        return None;
    }
    let when = match shared_key_signs_at(client, &keys).await {
        Some(time) => format!("at {time}"),
        None => "within three hours".to_owned(),
    };
    Some(Finding::warning(
        None,
        "the cluster is not ready for a rolling upgrade to this release, because each node \
             still signs ES256 tokens with its own key",
        format!("upgrade the nodes after the shared key has started to sign, which it will {when}"),
    ))
}

/// Whether a node has an active ES256 key, and no shared key has signed yet.
fn signs_with_per_node_keys(keys: &[v1::Issuer]) -> bool {
    let (shared, own): (Vec<_>, Vec<_>) = keys.iter().partition(|key| key.node == 0);
    shared.iter().all(|key| key.standby)
        && own
            .iter()
            .any(|key| key.state() == State::Open && !key.p256.is_empty())
}

/// When the first standby starts to sign: once the second has been published for long enough.
async fn shared_key_signs_at(client: &Client, keys: &[v1::Issuer]) -> Option<String> {
    let mut standbys = keys
        .iter()
        .filter(|key| key.standby && key.state() == State::Open);
    let second = standbys.nth(1)?;
    let request = v1::ListHistoryRequest {
        command: "OPEN_ISSUER".to_owned(),
        page_size: 1_000,
        ..Default::default()
    };
    // The newest entries come first. Without the auditor role, the time stays unknown.
    let entries = client.send(request).await.ok()?.entries;
    let registered = entries.iter().find(|it| it.revision == second.opened_at)?;
    instant(registered.log_time_ms / 1_000 + KeySchedule::default().lead.as_secs())
}

/// Reports the gateways that nodes of this release refuse, and notes those that keep the cluster
/// version from being raised.
pub(crate) fn gateways(probes: &[Probe<'_>], cluster_version: u32, notes: Notes) -> Vec<Finding> {
    let mut findings = Vec::new();
    for probe in probes {
        let Ok(status) = &probe.status else { continue };
        let gateway = format!("gateway {} at {}", probe.gateway.name, probe.address);
        let knows = status.known_version();
        match too_old(&gateway, knows, cluster_version) {
            Some(finding) => findings.push(finding),
            None if knows < Some(CLUSTER_VERSION) => notes.note(&format!("{gateway} does not support cluster version {CLUSTER_VERSION}: upgrade it after the \
             nodes, or the version cannot be raised")),
            None => {}
        }
    }
    findings
}

fn too_old(gateway: &str, knows: Option<u32>, cluster_version: u32) -> Option<Finding> {
    let next = "upgrade the gateway to the release that the nodes run";
    if knows >= Some(cluster_version) {
        None
    } else if knows.is_none() && cluster_version < CLUSTER_VERSION {
        let what = format!("{gateway} is too old for nodes of this release, which refuse it");
        Some(Finding::fault(None, what, next))
    } else {
        let what = format!(
            "{gateway} is too old for cluster version {cluster_version}, so the nodes refuse it"
        );
        Some(Finding::fault(None, what, next))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn per_node_keys_sign_until_a_shared_key_is_released_or_they_are_retired() {
        let key = |node, standby, state: State| v1::Issuer {
            node,
            standby,
            state: state.into(),
            p256: b"key".to_vec(),
            ..Default::default()
        };
        let (own, standby) = (key(1, false, State::Open), key(0, true, State::Open));
        assert!(signs_with_per_node_keys(&[own.clone(), standby.clone()]));
        assert!(!signs_with_per_node_keys(&[
            own,
            key(0, false, State::Open)
        ]));
        assert!(!signs_with_per_node_keys(&[
            key(1, false, State::Retired),
            standby
        ]));
        let eddsa = v1::Issuer {
            p256: Vec::new(),
            ..key(1, false, State::Open)
        };
        assert!(!signs_with_per_node_keys(&[eddsa]));
    }

    #[test]
    fn a_gateway_is_too_old_if_it_does_not_know_the_cluster_version() {
        let what = |knows, version| too_old("gateway edge", knows, version).map(|it| it.what);
        let (previous, current) = (MIN_CLUSTER_VERSION, CLUSTER_VERSION);
        assert_eq!(what(Some(previous), previous), None);
        assert_eq!(what(Some(current), previous), None);
        assert!(
            what(None, previous)
                .unwrap()
                .contains("nodes of this release")
        );
        let refused = what(Some(previous), current).unwrap();
        assert!(refused.contains(&format!("cluster version {current}")));
    }
}
