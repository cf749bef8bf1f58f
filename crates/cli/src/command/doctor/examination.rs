//! The rules by which a cluster is judged. Each finding says what to do.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use chancery_client::{Client, Error, Metrics, v1};
use chancery_credential::ConsistencyToken;
use v1::node::Standing;

use super::finding::Finding;
use crate::failure::Failure;

/// Clocks further apart than this end a node's service at 2 s.
const CLOCK_WARNING_MS: u64 = 500;
const CLOCK_FAULT_MS: u64 = 2_000;
/// A leader hears from its peers several times a second.
const SILENT_MS: u64 = 5_000;
/// Log entries that a node may lack while it catches up.
const FAR_BEHIND: u64 = 10_000;
const DAY_S: f64 = 86_400.0;
/// Writes of the log that take longer on average make every change slow.
const SLOW_SYNC_S: f64 = 0.05;
const MIB: f64 = 1_048_576.0;

/// What a node said of itself.
pub struct Examined {
    pub endpoint: String,
    pub status: Option<v1::StatusResponse>,
    pub metrics: Metrics,
    pub error: String,
    /// Why the node, which answers, refuses the operator.
    pub refused: Option<Failure>,
}

impl Examined {
    pub async fn ask(endpoint: &str, client: &Client) -> Self {
        let asked = client.status(v1::StatusRequest::default()).await;
        let metrics = match &asked {
            Ok(_) => client.metrics().await.unwrap_or_default(),
            Err(_) => String::new(),
        };
        Self {
            endpoint: endpoint.to_owned(),
            error: asked.as_ref().err().map(why).unwrap_or_default(),
            refused: match &asked {
                Err(Error::Refused(_)) => asked.as_ref().err().cloned().map(Failure::from),
                _ => None,
            },
            status: asked.ok(),
            metrics: Metrics::parse(&metrics),
        }
    }

    /// The name of the node, or its address while it does not answer.
    pub fn name(&self) -> &str {
        let status = self.status.as_ref();
        let own = status.and_then(|it| it.nodes.iter().find(|node| node.number == it.node));
        own.map_or(&self.endpoint, |node| &node.name)
    }
}

/// What the connection or the node said, without advice for whoever changes something.
fn why(error: &Error) -> String {
    match error {
        Error::Unavailable { last, .. } | Error::Unknown { last } => last.clone(),
        other => other.to_string(),
    }
}

/// All that is wrong.
pub fn examine(nodes: &[Examined]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for node in nodes {
        let Some(status) = &node.status else {
            findings.push(Finding::fault(
                Some(&node.endpoint),
                format!("does not answer: {}", node.error),
                "start it, or correct its address in the DNS; `chancery node remove N --lost` if it never \
                 comes back",
            ));
            continue;
        };
        by_status(node.name(), status, &mut findings);
        by_metrics(node.name(), &node.metrics, &mut findings);
        by_keepers(node, status, &mut findings);
    }
    let answered = nodes.iter().filter_map(|node| node.status.as_ref());
    together(&answered.collect::<Vec<_>>(), &mut findings);
    findings
}

fn by_status(name: &str, status: &v1::StatusResponse, findings: &mut Vec<Finding>) {
    let name = Some(name);
    if !status.fresh {
        findings.push(Finding::fault(
            name,
            "serves nobody: it cannot prove that its state is recent",
            "start the other nodes, or see whether it reaches them; its log says what is missing",
        ));
    }
    if status.records_behind {
        findings.push(Finding::fault(
            name,
            "cannot write its records as fast as it mints",
            "make room on its disk, or give it a faster one",
        ));
    }
    let seconds = |span: &Option<_>| {
        let span: Option<Duration> = span.and_then(|span| Duration::try_from(span).ok());
        span.unwrap_or_default().as_secs()
    };
    let (reach, keep) = (
        seconds(&status.records_reach),
        seconds(&status.records_keep),
    );
    // It is told early: what has been deleted does not come back.
    if reach != 0 && reach < keep {
        findings.push(Finding::warning(
            name,
            format!(
                "at the rate of the last hour its records of mints reach back {}, and not {}",
                span(reach),
                span(keep)
            ),
            "raise `records.keep_bytes` in its `node.toml`, or copy them away in time: `chancery records archive`",
        ));
    }
    if status.open_alerts > 0 && status.leader == status.node {
        findings.push(Finding::warning(
            None,
            match status.open_alerts {
                1 => "an agent does what it never did".to_owned(),
                count => format!("{count} alerts of agents are open"),
            },
            "`chancery findings` says what they do",
        ));
    }
    if status.behind > FAR_BEHIND {
        findings.push(Finding::warning(
            name,
            format!("is {} log entries behind", status.behind),
            "wait until it has caught up before another node is stopped",
        ));
    }
}

/// In the unit in which people think of it.
fn span(seconds: u64) -> String {
    match seconds {
        0..7_200 => format!("{} minutes", seconds / 60),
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
            format!("{what} has run out, or there is none")
        } else {
            format!("{what} runs out in {left:.0} days")
        };
        if left < 3.0 {
            findings.push(Finding::fault(name, text, next));
        } else if left < warn_days {
            findings.push(Finding::warning(name, text, next));
        }
    };
    ends(
        "chancery_server_certificate_remaining_seconds",
        "the server certificate",
        "`chancery node renew --all`, on the machine with the root's key",
        21.0,
    );
    ends(
        "chancery_issuing_ca_remaining_seconds",
        "the certificate of the node's issuing CA",
        "`chancery workload-root renew`",
        21.0,
    );
    let disk = metrics
        .get("chancery_disk_bytes")
        .filter(|total| *total > 0.0);
    if let (Some(free), Some(total)) = (metrics.get("chancery_disk_free_bytes"), disk) {
        let what = format!(
            "its disk has {:.0} MiB left of {:.0}",
            free / MIB,
            total / MIB
        );
        let next = "make room: the last of it is kept for suspensions and revocations";
        // The node keeps the last 256 MiB, or an eighth of a small disk, for stops.
        let kept = (256.0 * MIB).min(total / 8.0);
        if free < 2.0 * kept {
            findings.push(Finding::fault(name, what, next));
        } else if free < (total / 10.0).max(4.0 * kept) {
            findings.push(Finding::warning(name, what, next));
        }
    }
    // Former builds report only the times since their start.
    let recent = metrics.get("chancery_log_sync_recent_seconds");
    let sync = recent.or_else(|| metrics.mean("chancery_log_sync_seconds"));
    if let Some(seconds) = sync.filter(|seconds| *seconds > SLOW_SYNC_S) {
        findings.push(Finding::warning(
            name,
            format!(
                "a write of the log takes {:.0} ms on average",
                seconds * 1_000.0
            ),
            "give the data directory a disk of its own, or a faster one; if the node leads, `chancery \
             node transfer` lets another one meanwhile",
        ));
    }
    if metrics
        .get("chancery_everything_suspended")
        .is_some_and(|it| it > 0.0)
    {
        findings.push(Finding::fault(
            name,
            "everything is suspended: nobody gets a token",
            "`chancery resume everything`, once you know why; `chancery history --about everything`",
        ));
    }
    if let Some(step) = metrics
        .get("chancery_clock_step_seconds")
        .filter(|step| *step != 0.0)
    {
        findings.push(Finding::fault(
            name,
            format!("its machine's clock was set by {step} s just now"),
            "if that was wrong, set it right within a minute: the node follows it after that",
        ));
    }
    if metrics
        .get("chancery_settings_broken")
        .is_some_and(|it| it > 0.0)
    {
        findings.push(Finding::warning(
            name,
            "the settings break a rule of its build",
            "`chancery settings explain` says which",
        ));
    }
}

/// Whether a restart would lose the key by which the node signs for verifiers that read the key set
/// seldom.
fn by_keepers(node: &Examined, status: &v1::StatusResponse, findings: &mut Vec<Finding>) {
    let minting = (status.nodes.iter())
        .filter(|it| matches!(it.standing(), Standing::Voter | Standing::Learner))
        .filter(|it| !it.check_only);
    let keepers = node.metrics.get("chancery_sealing_key_keepers");
    if minting.count() > 1 && keepers == Some(0.0) {
        findings.push(Finding::warning(
            Some(node.name()),
            "no other node keeps what opens its signing key for verifiers that seldom read the key set",
            "do not restart it before that is so, a minute after both have started",
        ));
    }
}

/// What shows only when nodes are compared, or when the leader is asked about the others.
fn together(answers: &[&v1::StatusResponse], findings: &mut Vec<Finding>) {
    let builds: BTreeSet<&str> = answers.iter().map(|it| it.version.as_str()).collect();
    if builds.len() > 1 {
        let builds: Vec<_> = builds.into_iter().collect();
        findings.push(Finding::warning(
            None,
            format!("the nodes run different builds: {}", builds.join(", ")),
            "upgrade the others, one after the other",
        ));
    }
    let lineages: BTreeSet<String> = (answers.iter())
        .filter_map(|it| it.consistency_token.parse::<ConsistencyToken>().ok())
        .map(|token| token.lineage.to_string())
        .collect();
    if lineages.len() > 1 {
        let lineages: Vec<_> = lineages.into_iter().collect();
        findings.push(Finding::fault(
            None,
            format!("the nodes are of different clusters: {}", lineages.join(", ")),
            "stop those of the former one for good, and remove them from the profile's `client.toml`",
        ));
    }
    let mut states: BTreeMap<u64, BTreeSet<&str>> = BTreeMap::new();
    for answer in answers {
        let digests = states.entry(answer.revision).or_default();
        digests.insert(&answer.state_digest);
    }
    if states.values().any(|digests| digests.len() > 1) {
        findings.push(Finding::fault(
            None,
            "two nodes have different states of the same revision",
            "find out which machine is broken, and remove its node: `chancery node remove`",
        ));
    }
    let Some(leader) = answers.iter().find(|it| it.leader == it.node) else {
        if !answers.is_empty() {
            findings.push(Finding::fault(
                None,
                "no node that answers leads: nothing can be changed or revoked",
                "start the other voters; if most disks are lost, see `chancery recover`",
            ));
        }
        return;
    };
    for node in &leader.nodes {
        by_leader(node, leader, findings);
    }
    let voters = leader
        .nodes
        .iter()
        .filter(|it| it.standing() == Standing::Voter);
    if voters.count() == 2 {
        findings.push(Finding::warning(
            None,
            "there are two voters, and both must run",
            "add a third node: `chancery node add`, `node promote`",
        ));
    }
}

fn by_leader(node: &v1::Node, leader: &v1::StatusResponse, findings: &mut Vec<Finding>) {
    let name = Some(node.name.as_str());
    if !matches!(node.standing(), Standing::Voter | Standing::Learner) {
        return;
    }
    if let Some(silent) = node
        .heard_ms
        .filter(|ms| *ms > SILENT_MS && node.number != leader.node)
    {
        findings.push(Finding::fault(
            name,
            format!("the leader has not heard from it for {} s", silent / 1_000),
            format!(
                "see whether it runs, and is reached at `{}`",
                node.peer_address
            ),
        ));
    }
    let ahead = node.clock_ahead_ms.unwrap_or(0);
    if ahead.unsigned_abs() > CLOCK_WARNING_MS {
        let side = if ahead > 0 { "ahead" } else { "behind" };
        #[expect(clippy::cast_precision_loss, reason = "it is rounded anyway")]
        let seconds = ahead.unsigned_abs() as f64 / 1_000.0;
        let what = format!("its clock is {seconds:.1} s {side}");
        let next = "let its machine follow a time server: `timedatectl set-ntp true`";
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
            "its build is older than the cluster's version",
            "upgrade it: it does not start again",
        ));
    }
}
