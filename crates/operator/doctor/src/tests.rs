use chancery_client::{
    Metrics,
    v1::{Node, StatusResponse, node::Standing},
};

use crate::{
    examination::{NodeReport, examine},
    finding::{Finding, Severity},
};

const WELL: &str = "chancery_server_certificate_remaining_seconds 7000000\n\
    chancery_disk_bytes 100000000000\nchancery_disk_free_bytes 50000000000\n\
    chancery_log_sync_seconds_sum 2\nchancery_log_sync_seconds_count 1000\n\
    chancery_settings_broken 0\n";

/// Reports of three healthy nodes, of which the first is the leader.
fn cluster() -> Vec<NodeReport> {
    let node = |number: u64| Node {
        number,
        name: format!("n{number}"),
        api_address: format!("n{number}.test.example:7411"),
        peer_address: format!("n{number}.test.example:7412"),
        standing: Standing::Voter.into(),
        heard_ms: Some(50),
        clock_ahead_ms: Some(3),
        knows_version: Some(7),
        ..Node::default()
    };
    let status = |number| StatusResponse {
        node: number,
        leader: 1,
        revision: 90,
        nodes: [1, 2, 3].map(node).into(),
        fresh: true,
        version: "0.1.0".to_owned(),
        state_digest: "ab".to_owned(),
        cluster_version: 7,
        ..StatusResponse::default()
    };
    let examined = |number| NodeReport {
        endpoint: format!("n{number}.test.example:7411"),
        status: Some(status(number)),
        metrics: Metrics::parse(WELL),
        providers: Vec::new(),
        error: String::new(),
        refused: None,
    };
    [1, 2, 3].map(examined).into()
}

/// Applies `change` to the second node's report and to the leader's view of it, and returns the
/// single resulting finding.
fn found(change: impl FnOnce(&mut NodeReport, &mut Node)) -> Finding {
    let mut nodes = cluster();
    let [leader, second, _] = nodes.as_mut_slice() else {
        unreachable!("there are three");
    };
    let known = &mut leader.status.as_mut().unwrap().nodes[1];
    change(second, known);
    let mut findings = examine(&nodes);
    assert_eq!(findings.len(), 1, "{findings:?}");
    findings.remove(0)
}

fn with(line: &str) -> Metrics {
    Metrics::parse(&format!("{WELL}{line}\n"))
}

#[test]
fn a_fourth_voter_gets_a_note_but_no_finding() {
    let mut nodes = cluster();
    let members = &mut nodes[0].status.as_mut().unwrap().nodes;
    members.push(Node {
        number: 4,
        ..members[0].clone()
    });
    let note = |nodes: &[NodeReport]| crate::quorum::Cluster::of(nodes).spare_voter_note();
    assert!(note(&nodes).unwrap().contains("4 voters"));
    assert_eq!(note(&cluster()), None);
    assert_eq!(examine(&nodes), []);
}

#[test]
fn a_healthy_cluster_has_no_findings() {
    assert_eq!(examine(&cluster()), []);
}

#[test]
fn each_node_problem_yields_one_finding_with_a_severity_and_a_remedy() {
    use Severity::{Fault, Warning};
    let gone = found(|node, _| {
        node.status = None;
        node.error = "connection refused".to_owned();
    });
    assert_eq!(gone.node.as_deref(), Some("n2.test.example:7411"));
    assert!(gone.what.contains("connection refused"));

    type Change = fn(&mut NodeReport, &mut Node);
    let cases: [(Change, Severity, &str); 16] = [
        (|_, known| known.barred = true, Fault, "revoked"),
        (
            |node, _| node.metrics = with("chancery_call_log_writable 0"),
            Fault,
            "cannot write its call log",
        ),
        (
            |node, known| (node.status.as_mut().unwrap().fresh, known.retiring) = (false, true),
            Fault,
            "being removed",
        ),
        (
            |node, _| node.status.as_mut().unwrap().nodes[1].knows_version = Some(8),
            Warning,
            "different releases",
        ),
        (
            |_, known| known.clock_ahead_ms = Some(-3_600_000),
            Fault,
            "3600.0 s behind",
        ),
        (
            |_, known| known.clock_ahead_ms = Some(700),
            Warning,
            "0.7 s ahead",
        ),
        (|_, known| known.heard_ms = Some(90_000), Fault, "for 90 s"),
        (
            |_, known| known.knows_version = Some(6),
            Fault,
            "older than the cluster",
        ),
        (
            |node, _| node.status.as_mut().unwrap().fresh = false,
            Fault,
            "no read lease",
        ),
        (
            |node, _| node.status.as_mut().unwrap().state_digest = "cd".to_owned(),
            Fault,
            "different states",
        ),
        (
            |node, _| node.metrics = with("chancery_server_certificate_remaining_seconds 864000"),
            Warning,
            "expires in 10 days",
        ),
        (
            |node, _| node.metrics = with("chancery_issuing_ca_remaining_seconds -5"),
            Fault,
            "has expired or",
        ),
        (
            |node, _| node.metrics = with("chancery_disk_free_bytes 300000000"),
            Fault,
            "286 MiB left",
        ),
        (
            |node, _| node.metrics = with("chancery_log_sync_seconds_sum 90"),
            Warning,
            "90 ms on average",
        ),
        (
            |node, _| node.metrics = with("chancery_clock_step_seconds -90"),
            Fault,
            "jumped by -90 s",
        ),
        (
            |node, _| node.metrics = with("chancery_log_sync_recent_seconds 0.08"),
            Warning,
            "80 ms on average",
        ),
    ];
    for (change, severity, what) in cases {
        let finding = found(change);
        assert!(finding.what.contains(what), "{what}: {finding:?}");
        assert_eq!(finding.severity, severity, "{what}");
        assert!(!finding.next.is_empty());
    }
}

#[test]
fn leadership_transfer_is_advised_only_if_the_leaders_disk_is_slow_and_most_are_fast() {
    let advice = |seconds: [f64; 3]| {
        let mut nodes = cluster();
        for (node, seconds) in nodes.iter_mut().zip(seconds) {
            node.metrics = with(&format!("chancery_log_sync_recent_seconds {seconds}"));
        }
        examine(&nodes)
            .into_iter()
            .map(|it| it.next)
            .collect::<String>()
    };
    assert!(advice([0.4, 0.02, 0.001]).contains("`chancery node transfer 3`"));
    for seconds in [[0.4, 0.4, 0.4], [0.4, 0.4, 0.001], [0.001, 0.4, 0.001]] {
        let advice = advice(seconds);
        assert!(
            advice.contains("faster disk") && !advice.contains("transfer"),
            "{advice}"
        );
    }
}

#[test]
fn slow_dns_and_nearly_full_quotas_are_reported_with_a_remedy() {
    let used = |share| format!("chancery_quota_used_ratio{{caller=\"service:ledger\"}} {share}");
    for (line, severity, what, next) in [
        (
            "chancery_dns_lookup_seconds 5.01".to_owned(),
            Severity::Warning,
            "DNS is slow",
            "resolv.conf",
        ),
        (
            used(0.8),
            Severity::Warning,
            "80 %",
            "service_share_percent",
        ),
        (
            used(1.0),
            Severity::Fault,
            "service:ledger",
            "service_share_percent",
        ),
        (
            used(1.0).replace("service:ledger", "unauthenticated callers at 2001:db8::"),
            Severity::Warning,
            "2001:db8::",
            "shared_addresses",
        ),
    ] {
        let finding = found(|node, _| node.metrics = with(&line));
        assert_eq!(finding.severity, severity);
        assert!(
            finding.what.contains(what) && finding.next.contains(next),
            "{finding:?}"
        );
    }
    let mut nodes = cluster();
    nodes[1].metrics = with(&format!("{}\nchancery_dns_lookup_seconds 0.2", used(0.79)));
    assert_eq!(examine(&nodes), []);
}

#[test]
fn a_disk_that_is_no_longer_slow_is_not_reported() {
    let mut nodes = cluster();
    nodes[1].metrics =
        with("chancery_log_sync_seconds_sum 90\nchancery_log_sync_recent_seconds 0.001");
    assert_eq!(examine(&nodes), []);
}

#[test]
fn no_missing_leader_is_reported_while_a_follower_has_a_read_lease() {
    let mut follower = cluster().split_off(2);
    assert!(examine(&follower).is_empty());
    follower[0].status.as_mut().unwrap().fresh = false;
    let findings = examine(&follower);
    assert!(
        findings
            .iter()
            .any(|it| it.next.contains("chancery recover"))
    );
}

/// Three nodes, of which only the first `running` answer.
fn without_quorum(running: usize, leader: u64) -> Vec<NodeReport> {
    let mut nodes = cluster();
    for node in &mut nodes {
        node.metrics = with("chancery_everything_suspended 1");
        let status = node.status.as_mut().unwrap();
        (status.fresh, status.leader) = (false, leader);
    }
    for node in &mut nodes[running..] {
        node.status = None;
    }
    nodes
}

#[test]
fn without_a_quorum_the_outage_comes_first_and_a_recovery_is_the_only_command() {
    for leader in [0, 1, 2] {
        let findings = examine(&without_quorum(1, leader));
        let [outage, others @ ..] = findings.as_slice() else {
            panic!("no findings");
        };
        assert!(outage.what.contains("needs 2 of 3 voters"), "{outage:?}");
        assert!(outage.next.contains("n2, n3") && outage.next.contains("recover --dir DIR` on n1"));
        assert_eq!(others.len(), 2, "{others:?}");
        assert!(
            others.iter().all(|it| !it.next.contains("`chancery")),
            "{others:?}"
        );
    }
}

#[test]
fn no_command_is_advised_while_a_majority_runs_without_a_quorum_or_nothing_answers() {
    for running in [0, 2, 3] {
        let findings = examine(&without_quorum(running, 0));
        assert!(!findings.is_empty());
        assert!(
            findings.iter().all(|it| !it.next.contains("`chancery")),
            "{findings:?}"
        );
    }
}

#[test]
fn a_removal_is_advised_only_for_a_member_that_the_leader_does_not_hear() {
    let advice = |heard_ms, endpoint: &str, error: &str| {
        let mut nodes = cluster();
        nodes[0].status.as_mut().unwrap().nodes[1].heard_ms = Some(heard_ms);
        nodes[1] = NodeReport::unreachable(endpoint, error.to_owned());
        Vec::from_iter(examine(&nodes).into_iter().map(|it| it.next))
    };
    let lost = advice(90_000, "n2.test.example:7411", "refused");
    assert!(
        lost.len() == 1 && lost[0].contains("node remove 2 --lost"),
        "{lost:?}"
    );
    for advice in [
        advice(50, "n2.test.example:7411", "refused"),
        advice(90_000, "n2.test.example:7411", "NotValidForName"),
        advice(90_000, "removed.test.example:7411", "refused"),
    ] {
        assert!(!advice.concat().contains("--lost"), "{advice:?}");
    }
}

#[test]
fn the_remedy_for_an_expired_certificate_is_node_renew() {
    let finding = found(|node, _| {
        node.status = None;
        node.error =
            "invalid peer certificate: certificate expired: verification time 2".to_owned();
    });
    assert!(finding.next.contains("node renew") && !finding.next.contains("--lost"));
}

#[test]
fn an_identity_provider_without_keys_is_a_fault() {
    use chancery_client::v1::{Platform, PlatformStatus};
    let severity = |keys, problem: &str| {
        let (identity_provider, problem) = (Some(Platform::default()), problem.to_owned());
        let status = PlatformStatus {
            platform: identity_provider,
            keys,
            problem,
        };
        super::providers::finding("n1", status).map(|it| it.severity)
    };
    assert_eq!(severity(0, "refused"), Some(Severity::Fault));
    assert_eq!(severity(2, "refused"), Some(Severity::Warning));
    assert_eq!(severity(2, ""), None);
}
