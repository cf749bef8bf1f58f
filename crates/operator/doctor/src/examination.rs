//! The health checks of `chancery doctor`. Each finding includes a remedy.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use chancery_admin::{Failure, last_error, membership::is_member};
use chancery_client::{Client, Error, Metrics, v1};
use chancery_credential::ConsistencyToken;

use crate::{finding::Finding, providers, quorum::Cluster};

/// The clock skew that causes a warning. At 2 s, a node stops serving.
const CLOCK_WARNING_MS: u64 = 500;
const CLOCK_FAULT_MS: u64 = 2_000;
/// How long a peer may be silent before that is reported. A leader normally hears from it several
/// times a second.
pub(crate) const SILENT_MS: u64 = 5_000;
/// How many log entries a node may lag before that is reported.
const FAR_BEHIND: u64 = 10_000;
const DAY_S: f64 = 86_400.0;
const MIB: f64 = 1_048_576.0;

/// The status and metrics that one node reported.
pub struct NodeReport {
    pub endpoint: String,
    pub status: Option<v1::StatusResponse>,
    pub metrics: Metrics,
    pub providers: Vec<v1::PlatformStatus>,
    pub error: String,
    /// The error, if the node is reachable but refuses the operator.
    pub refused: Option<Failure>,
}

impl NodeReport {
    pub async fn ask(endpoint: &str, client: &Client) -> Self {
        let asked = client.send(v1::StatusRequest::default()).await;
        let status = match asked {
            Ok(status) => status,
            Err(error) => {
                let report = Self::unreachable(endpoint, last_error(&error));
                let refused = matches!(error, Error::Refused(_)).then(|| error.into());
                return Self { refused, ..report };
            }
        };
        let mut providers = Vec::new();
        if status.fresh {
            let listed = client.send(v1::ListPlatformsRequest::default());
            providers = listed.await.unwrap_or_default().platforms;
        }
        Self {
            status: Some(status),
            metrics: Metrics::parse(&client.metrics().await.unwrap_or_default()),
            providers,
            ..Self::unreachable(endpoint, String::new())
        }
    }

    pub fn unreachable(endpoint: &str, error: String) -> Self {
        Self {
            endpoint: endpoint.to_owned(),
            status: None,
            metrics: Metrics::parse(""),
            providers: Vec::new(),
            error,
            refused: None,
        }
    }

    /// Whether the TLS handshake failed because the node's certificate has expired. Only the error
    /// text shows that.
    pub fn has_expired_certificate(&self) -> bool {
        self.error.contains("certificate expired")
    }

    /// The name of the node, or its address while it does not answer.
    pub fn name(&self) -> &str {
        let status = self.status.as_ref();
        let own = status.and_then(|it| it.nodes.iter().find(|node| node.number == it.node));
        own.map_or(&self.endpoint, |node| &node.name)
    }
}

/// Runs all checks on the nodes' reports, and returns the problems found, those of the cluster first.
pub fn examine(nodes: &[NodeReport]) -> Vec<Finding> {
    let cluster = Cluster::of(nodes);
    let mut findings = Vec::from_iter(cluster.finding());
    compare_nodes(&cluster, &mut findings);
    for node in nodes {
        let Some(status) = &node.status else {
            findings.push(cluster.unreachable(node));
            continue;
        };
        findings.extend(check_serving(node.name(), status, &cluster));
        by_status(node.name(), status, &mut findings);
        by_metrics(node.name(), &node.metrics, &mut findings);
        findings.extend(super::slow_disks::finding(node, nodes));
        findings.extend(super::unfit_leader::finding(node));
        findings.extend(super::connections::findings(node));
        findings.extend(super::serving::findings(node));
        let listed = node.providers.iter().cloned();
        findings.extend(listed.filter_map(|it| providers::finding(node.name(), it)));
    }
    if let Some(leader) = cluster.leader() {
        let is_reported = |member: &v1::Node| {
            (nodes.iter()).any(|it| it.status.is_none() && it.endpoint == member.api_address)
        };
        for member in leader
            .nodes
            .iter()
            .filter(|it| is_member(it) && !is_reported(it))
        {
            by_leader(member, leader, &mut findings);
        }
    }
    findings.retain(|it| cluster.has_quorum() || !it.needs_quorum);
    findings
}

/// Reports a node that runs, but does not serve.
fn check_serving(
    name: &str,
    status: &v1::StatusResponse,
    cluster: &Cluster<'_>,
) -> Option<Finding> {
    let number = status.node;
    let (what, next) = match cluster.member(number) {
        Some(member) if member.barred => (
            "the node mints no tokens because it is revoked",
            format!(
                "run `chancery node remove {number} --compromised`, or see `chancery node readmit \
                 --help`"
            ),
        ),
        _ if status.fresh => return None,
        _ if status.diverged => (
            "the node refuses requests because its state is from another history than the \
             leader's, as happens when voters' disks are reverted to a snapshot",
            "this node may have changes that the cluster has lost: keep its directory, and see \
             docs/operations/recover.md"
                .to_owned(),
        ),
        Some(member) if member.retiring => (
            "the node refuses requests because it is being removed",
            format!("finish the removal with `chancery node remove {number}`"),
        ),
        Some(_) => (
            "the node refuses requests because it has no read lease (it cannot confirm that its \
             state is current)",
            "check that this node and the leader can reach each other; the node's log gives the \
             cause"
                .to_owned(),
        ),
        None => (
            "the node refuses requests because it is not a member",
            "if the node was removed, stop it; if it is joining, wait for it".to_owned(),
        ),
    };
    Some(Finding::fault(Some(name), what, next).needing_quorum())
}

fn by_status(name: &str, status: &v1::StatusResponse, findings: &mut Vec<Finding>) {
    let name = Some(name);
    if status.records_behind {
        findings.push(Finding::fault(
            name,
            "the node cannot write its issuance log as fast as it mints tokens",
            "free up space on the node's disk, or use a faster disk",
        ));
    }
    let seconds = |duration: &Option<_>| {
        let duration: Option<Duration> =
            duration.and_then(|duration| Duration::try_from(duration).ok());
        duration.unwrap_or_default().as_secs()
    };
    let (reach, keep) = (
        seconds(&status.records_reach),
        seconds(&status.records_keep),
    );
    // Warn early, because deleted issuance records cannot be recovered.
    if reach != 0 && reach < keep {
        findings.push(Finding::warning(
            name,
            format!(
                "at the last hour's mint rate, the issuance log will cover only {} instead of \
                 the configured {}",
                duration(reach),
                duration(keep)
            ),
            "enlarge the disk, or raise `records.keep_bytes` in the node's `node.toml`, or run `chancery records \
             archive` before records are deleted",
        ));
    }
    if status.open_alerts > 0 && status.leader == status.node {
        findings.push(
            Finding::warning(
                None,
                match status.open_alerts {
                    1 => "anomaly detection has 1 open alert".to_owned(),
                    count => format!("anomaly detection has {count} open alerts"),
                },
                "run `chancery findings` for details",
            )
            .needing_quorum(),
        );
    }
    if status.behind > FAR_BEHIND {
        findings.push(
            Finding::warning(
                name,
                format!("the node is {} log entries behind", status.behind),
                "wait for this node to catch up before you stop another node",
            )
            .needing_quorum(),
        );
    }
}

/// Formats seconds as minutes, hours or days.
pub(crate) fn duration(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} seconds"),
        120..7_200 => format!("{} minutes", seconds / 60),
        7_200..172_800 => format!("{} hours", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

fn by_metrics(name: &str, metrics: &Metrics, findings: &mut Vec<Finding>) {
    let name = Some(name);
    let mut ends = |metric, what: &str, next: &str, warn_days: f64| {
        let Some(left) = metrics.get(metric).map(|seconds| seconds / DAY_S) else {
            return;
        };
        let text = if left <= 0.0 {
            format!("{what} has expired or is missing")
        } else {
            format!("{what} expires in {left:.0} days")
        };
        if left < 3.0 {
            findings.push(Finding::fault(name, text, next).needing_quorum());
        } else if left < warn_days {
            findings.push(Finding::warning(name, text, next).needing_quorum());
        }
    };
    ends(
        "chancery_server_certificate_remaining_seconds",
        "the server certificate",
        "run `chancery node renew --all` on the machine that has the root CA's private key",
        21.0,
    );
    ends(
        "chancery_issuing_ca_remaining_seconds",
        "the certificate of the node's issuing CA",
        "run `chancery workload-root renew`",
        21.0,
    );
    ends(
        "chancery_root_ca_remaining_seconds",
        "the root CA certificate",
        "run `chancery root replace`",
        180.0,
    );
    ends(
        "chancery_workload_root_remaining_seconds",
        "the workload root certificate",
        "run `chancery workload-root renew --replace` with a new --ca directory",
        180.0,
    );
    let disk = metrics
        .get("chancery_disk_bytes")
        .filter(|total| *total > 0.0);
    if let (Some(free), Some(total)) = (metrics.get("chancery_disk_free_bytes"), disk) {
        let what = format!(
            "the node's disk has {:.0} MiB left of {:.0} MiB",
            free / MIB,
            total / MIB
        );
        let next = "free up disk space; the node reserves the last free space for suspensions and \
             revocations";
        // A node reserves the last 256 MiB, or an eighth of a small disk, for suspensions and
        // revocations.
        let kept = (256.0 * MIB).min(total / 8.0);
        if free < 2.0 * kept {
            findings.push(Finding::fault(name, what, next));
        } else if free < (total / 10.0).max(4.0 * kept) {
            findings.push(Finding::warning(name, what, next));
        }
    }
    if metrics.get("chancery_call_log_writable") == Some(0.0) {
        findings.push(Finding::fault(
            name,
            "the node cannot write its call log, so calls have fewer copies or are lost, and gateways \
             may refuse changes",
            "free up disk space, or fix the I/O error that the node's log shows; the node then \
             continues by itself",
        ));
    }
    if metrics
        .get("chancery_everything_suspended")
        .is_some_and(|it| it > 0.0)
    {
        findings.push(Finding::fault(
            name,
            "everything is suspended: no agent can get a token",
            "run `chancery history --about everything` to see why all agents were suspended, then \
             run `chancery resume everything`",
        ).needing_quorum());
    }
    if let Some(step) = metrics
        .get("chancery_clock_step_seconds")
        .filter(|step| *step != 0.0)
    {
        findings.push(Finding::fault(
            name,
            format!("the machine's clock just jumped by {step} s"),
            "if the new time is wrong, correct the clock within a minute; after that, the node \
             adopts the new time",
        ));
    }
    if metrics
        .get("chancery_settings_broken")
        .is_some_and(|it| it > 0.0)
    {
        findings.push(
            Finding::warning(
                name,
                "the cluster settings violate a constraint of this node's release",
                "run `chancery settings explain` to see which constraint is violated",
            )
            .needing_quorum(),
        );
    }
}

/// Names the nodes whose release is older than another's. Releases can share a version number.
fn check_releases(answers: &[&v1::StatusResponse]) -> Option<Finding> {
    let releases = answers.iter().filter_map(|status| {
        let own = status.nodes.iter().find(|it| it.number == status.node)?;
        let parts = status.version.split('.').map(|it| it.parse::<u64>().ok());
        Some((
            (own.knows_version, Vec::from_iter(parts)),
            own.name.as_str(),
        ))
    });
    let (newest, _) = releases.clone().max()?;
    let older = BTreeSet::from_iter(releases.filter(|it| it.0 < newest).map(|it| it.1));
    let older = Vec::from_iter(older).join(", ");
    let next =
        format!("upgrade {older}, one node at a time and only while all other voters are running");
    let finding = Finding::warning(None, "the nodes run different releases", next);
    (!older.is_empty()).then(|| finding.needing_quorum())
}

/// Runs the checks that compare the nodes' answers.
fn compare_nodes(cluster: &Cluster<'_>, findings: &mut Vec<Finding>) {
    let answers = &cluster.answers;
    findings.extend(check_releases(answers));
    let lineages: BTreeSet<String> = (answers.iter())
        .filter_map(|it| it.consistency_token.parse::<ConsistencyToken>().ok())
        .map(|token| token.lineage.to_string())
        .collect();
    if lineages.len() > 1 {
        let lineages: Vec<_> = lineages.into_iter().collect();
        findings.push(Finding::fault(
            None,
            format!(
                "the nodes belong to different clusters: {}",
                lineages.join(", ")
            ),
            "permanently stop the previous cluster's nodes, and remove them from the profile's \
             `client.toml`",
        ));
    }
    let mut states: BTreeMap<u64, BTreeSet<&str>> = BTreeMap::new();
    for answer in answers {
        let digests = states.entry(answer.revision).or_default();
        digests.insert(&answer.state_digest);
    }
    if states.values().any(|digests| digests.len() > 1) {
        findings.push(
            Finding::fault(
                None,
                "two nodes have different states at the same revision",
                "find out which machine is faulty, and remove its node with `chancery node remove`",
            )
            .needing_quorum(),
        );
    }
}

fn by_leader(node: &v1::Node, leader: &v1::StatusResponse, findings: &mut Vec<Finding>) {
    let name = Some(node.name.as_str());
    if let Some(silent) = node
        .heard_ms
        .filter(|ms| *ms > SILENT_MS && node.number != leader.node)
    {
        findings.push(Finding::fault(
            name,
            format!(
                "the leader has not heard from this node for {} s",
                silent / 1_000
            ),
            format!(
                "check that the node is running and reachable at `{}`",
                node.peer_address
            ),
        ));
    }
    let ahead = node.clock_ahead_ms.unwrap_or(0);
    if ahead.unsigned_abs() > CLOCK_WARNING_MS {
        let side = if ahead > 0 { "ahead" } else { "behind" };
        #[expect(clippy::cast_precision_loss, reason = "it is rounded anyway")]
        let seconds = ahead.unsigned_abs() as f64 / 1_000.0;
        let what = format!("the node's clock is {seconds:.1} s {side}");
        let next = "synchronise the machine's clock with NTP: `timedatectl set-ntp true`";
        findings.push(if ahead.unsigned_abs() > CLOCK_FAULT_MS {
            Finding::fault(name, what, next)
        } else {
            Finding::warning(name, what, next)
        });
    }
    if node
        .knows_version
        .is_some_and(|known| known < leader.cluster_version)
    {
        findings.push(Finding::fault(
            name,
            "the node's release is older than the cluster version requires",
            "upgrade the node; it cannot restart with its current release",
        ));
    }
}
