//! Finds why a running node cannot serve all callers: its certificate lacks a host name, its disk
//! is running out of inodes, or it reports that it is not ready.

use chancery_client::v1::StatusResponse;

use crate::{examination::NodeReport, finding::Finding};

/// Fewer free inodes than `FEW_INODES` is a warning, and fewer than `TOO_FEW_INODES` is a fault. A
/// backup needs one inode for each database file.
const FEW_INODES: f64 = 2_000.0;
const TOO_FEW_INODES: f64 = 200.0;

pub(crate) fn findings(node: &NodeReport) -> impl Iterator<Item = Finding> {
    [missing_names(node), inodes(node), signing_key(node)]
        .into_iter()
        .flatten()
}

fn missing_names(node: &NodeReport) -> Option<Finding> {
    let missing = (node.metrics).by_label("chancery_server_certificate_missing_name");
    let missing = Vec::from_iter(missing.map(|(name, _)| name)).join(", ");
    let what = format!(
        "the server certificate lacks {missing}, so clients that connect by that name reject the \
         node"
    );
    let next = "run `chancery node renew --all` on the machine that has the root CA's private key";
    (!missing.is_empty()).then(|| Finding::warning(Some(node.name()), what, next).needing_quorum())
}

fn inodes(node: &NodeReport) -> Option<Finding> {
    let free = node.metrics.get("chancery_disk_free_inodes")?;
    let what =
        format!("the node's disk has {free} free inodes, and backups and new log files need some");
    let next = "delete unneeded files on that disk; `du --inodes` finds them";
    match free < TOO_FEW_INODES {
        true => Some(Finding::fault(Some(node.name()), what, next)),
        false => (free < FEW_INODES).then(|| Finding::warning(Some(node.name()), what, next)),
    }
}

/// Returns the node's status if it is not ready, and no other check explains why.
fn unready(node: &NodeReport) -> Option<&StatusResponse> {
    let status = node.status.as_ref()?;
    let own = status.nodes.iter().find(|it| it.number == status.node)?;
    let is_reported = !status.fresh || status.records_behind || own.barred;
    (node.metrics.get("chancery_ready") == Some(0.0) && !is_reported).then_some(status)
}

fn is_stopping(status: &StatusResponse) -> bool {
    let mut nodes = status.nodes.iter();
    status.draining || nodes.any(|it| it.number == status.node && it.retiring)
}

fn signing_key(node: &NodeReport) -> Option<Finding> {
    unready(node).filter(|status| status.issuer.is_none() && !is_stopping(status))?;
    let what = "the node is not ready, because it has no signing key";
    let next =
        "a node that has just started gets one within seconds; otherwise read the node's log";
    Some(Finding::warning(Some(node.name()), what, next).needing_quorum())
}

/// Returns a note on why a node is not ready, if the cause is temporary and needs no action. Other
/// causes are reported as findings.
pub(crate) fn readiness_note(node: &NodeReport) -> Option<String> {
    let status = unready(node)?;
    let why = match status.issuer {
        _ if is_stopping(status) => "because it is shutting down or being removed",
        None => return None,
        Some(_) if status.settling => "until verifiers have had time to fetch its new signing key",
        Some(_) => "until verifiers have had time to fetch its key for ES256 tokens",
    };
    Some(format!(
        "{} is not ready {why}; load balancers avoid it meanwhile",
        node.name()
    ))
}

#[cfg(test)]
mod tests {
    use chancery_client::{Metrics, v1::Node};

    use super::*;

    fn report(metrics: &str, issuer: Option<u32>) -> NodeReport {
        let status = StatusResponse {
            nodes: vec![Node::default()],
            fresh: true,
            issuer,
            ..StatusResponse::default()
        };
        NodeReport {
            status: Some(status),
            metrics: Metrics::parse(metrics),
            ..NodeReport::unreachable("n1:7411", String::new())
        }
    }

    #[test]
    fn a_disk_that_runs_out_of_inodes_is_reported() {
        use crate::Severity::{Fault, Warning};
        for (free, severity) in [(0, Some(Fault)), (900, Some(Warning)), (90_000, None)] {
            let node = report(&format!("chancery_disk_free_inodes {free}"), Some(1));
            assert_eq!(findings(&node).next().map(|it| it.severity), severity);
        }
    }

    #[test]
    fn an_unready_node_gets_a_note_if_it_has_a_signing_key_and_a_finding_if_it_has_none() {
        for (metrics, issuer, expected) in [
            ("chancery_ready 1", Some(1), (false, 0)),
            ("chancery_ready 0", Some(1), (true, 0)),
            ("chancery_ready 0", None, (false, 1)),
        ] {
            let node = report(metrics, issuer);
            let found = (readiness_note(&node).is_some(), findings(&node).count());
            assert_eq!(found, expected, "{metrics}, {issuer:?}");
        }
    }

    #[test]
    fn a_full_service_quota_suggests_raising_the_open_file_limit_if_that_limit_is_low() {
        for (limit, remedy) in [(1_024, "LimitNOFILE"), (65_536, "service_share_percent")] {
            let metrics = format!(
                "chancery_open_files_limit {limit}\n\
                 chancery_quota_used_ratio{{caller=\"service:shop\"}} 1\n"
            );
            let found = crate::connections::findings(&report(&metrics, Some(1)));
            assert!(found[0].next.contains(remedy), "{found:?}");
        }
    }
}
