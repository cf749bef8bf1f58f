//! Finds problems with opening network connections to nodes: slow DNS lookups, and callers that
//! have nearly used up their quota of connections or streams.

use chancery_admin::ClusterAccess;

use crate::{examination::NodeReport, finding::Finding};

/// A DNS lookup that takes at least this many seconds is reported. An unresponsive name server adds
/// five seconds.
const SLOW_LOOKUP_S: f64 = 1.0;
/// A quota is reported once this fraction of it is in use.
const NEARLY_FULL: f64 = 0.8;
/// If a node's limit on open files is below this number, the node lowers its callers' connection
/// quotas.
const ENOUGH_OPEN_FILES: f64 = 23_024.0;
const FIX_DNS: &str = "check that the first name server in that machine's /etc/resolv.conf answers";

/// Reports slow lookups of the nodes' names on this machine.
pub(crate) async fn check_own_lookups(cluster: &ClusterAccess) -> Option<Finding> {
    let (time, endpoint) = cluster.slowest_lookup().await?;
    let seconds = time.as_secs_f64();
    let what = format!("DNS is slow on this machine: looking up `{endpoint}` takes {seconds:.0} s");
    (seconds >= SLOW_LOOKUP_S).then(|| Finding::warning(None, what, FIX_DNS))
}

pub(crate) fn findings(node: &NodeReport) -> Vec<Finding> {
    let (name, mut findings) = (Some(node.name()), Vec::new());
    let lookup = node.metrics.get("chancery_dns_lookup_seconds");
    if let Some(seconds) = lookup.filter(|it| *it >= SLOW_LOOKUP_S) {
        let what = format!("DNS is slow on the node: looking up a voter takes {seconds:.0} s");
        findings.push(Finding::warning(name, what, FIX_DNS));
    }
    let open_files = node.metrics.get("chancery_open_files_limit");
    let has_few_files = open_files.is_some_and(|limit| limit < ENOUGH_OPEN_FILES);
    for (caller, used) in node.metrics.by_label("chancery_quota_used_ratio") {
        let percent = (used * 100.0).floor();
        let what =
            format!("{percent} % of the quota of connections or streams is in use by {caller}");
        let is_unauthenticated = caller.starts_with("unauthenticated callers");
        let next = match caller.split_once(':').map_or(caller, |(kind, _)| kind) {
            "service" | "all callers" if has_few_files => {
                "raise the node's limit on open files (`LimitNOFILE`) to at least 23,024, and restart it"
            }
            "service" => {
                "raise `service_share_percent` in the node's `node.toml` and restart it, or add read replicas"
            }
            "all callers" => "add read replicas, or raise the node's limit on open files",
            "agent" => {
                "enrol each process as an instance of its own, or share one client among tasks"
            }
            "unauthenticated callers at shared addresses" => {
                "add read replicas, so that the node need not close idle connections"
            }
            _ if is_unauthenticated => {
                "if they use a load balancer or NAT, add its address to `shared_addresses` in the node's `node.toml`, and restart the node"
            }
            _ => "have that caller share one connection among its calls",
        };
        // Unauthenticated callers are still served when their quota is full, so for them this is
        // only a warning.
        if used >= 1.0 && !is_unauthenticated {
            findings.push(Finding::fault(
                name,
                what + ", so further ones are refused",
                next,
            ));
        } else if used >= NEARLY_FULL {
            findings.push(Finding::warning(name, what, next));
        }
    }
    findings
}
