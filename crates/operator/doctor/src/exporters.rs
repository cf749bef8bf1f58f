//! Finds exporters that have stopped or fallen behind, and those whose unexported records the nodes
//! will soon delete.

use std::{collections::BTreeMap, path::Path, time::Duration};

use chancery_admin::shell::shell_word;
use chancery_client::{Client, v1};
use futures::future::join_all;

use crate::{
    examination::{NodeReport, duration},
    finding::Finding,
};

/// An exporter reports every 15 s.
const SILENT_MS: u64 = 60_000;
const DELAYED_MS: u64 = 300_000;
/// Warn if a node keeps its call log for less than this. Records could then be deleted before a
/// failed exporter is repaired.
const SHORT_RETENTION_S: u64 = 7_200;
const KEEP_MORE: &str = "raise `calls.keep_bytes` or `calls.keep_seconds` in the node's `node.toml`; \
    the call log also uses at most a quarter of the disk";

/// Collects the exporters' status reports from all of these nodes.
pub(crate) async fn list(clients: impl Iterator<Item = &Client>) -> Vec<v1::ExporterStatus> {
    let request = v1::ListExportersRequest::default;
    let lists = join_all(clients.map(|it| it.send(request()).into_future())).await;
    // Other checks report unreachable nodes.
    lists
        .into_iter()
        .flatten()
        .flat_map(|it| it.exporters)
        .collect()
}

pub(crate) fn check(reports: Vec<v1::ExporterStatus>, nodes: &[NodeReport]) -> Vec<Finding> {
    let retention = nodes.iter().filter_map(|node| {
        let seconds = node.metrics.get("chancery_call_log_retention_seconds")?;
        Some((
            Duration::try_from_secs_f64(seconds).ok()?.as_secs(),
            node.name(),
        ))
    });
    findings(reports, retention.min())
}

/// Returns the findings about exporters. Only each exporter's newest report is checked, because a
/// node that the exporter cannot reach holds a stale report. `shortest` is the shortest call log
/// retention of any node, in seconds, with that node's name.
fn findings(mut reports: Vec<v1::ExporterStatus>, shortest: Option<(u64, &str)>) -> Vec<Finding> {
    reports.sort_by_key(|it| std::cmp::Reverse(it.age_ms));
    let newest = BTreeMap::from_iter(reports.iter().map(|it| ((&it.destination, &it.state), it)));
    let mut findings = Vec::from_iter(newest.values().filter_map(|it| finding(it, shortest)));
    if let Some((seconds, node)) = shortest
        && seconds < SHORT_RETENTION_S
        && !newest.is_empty()
    {
        let what = format!(
            "at the present rate, the node keeps calls for only {}, so a longer outage of an exporter loses records",
            duration(seconds)
        );
        findings.push(Finding::warning(Some(node), what, KEEP_MORE));
    }
    findings
}

fn finding(report: &v1::ExporterStatus, shortest: Option<(u64, &str)>) -> Option<Finding> {
    let mut destination = shell_word(Path::new(&report.destination));
    if !report.state.is_empty() {
        destination += &format!(" --state {}", shell_word(Path::new(&report.state)));
    }
    let (what, next) = if report.age_ms > SILENT_MS {
        (
            format!("has not reported for {}", duration(report.age_ms / 1_000)),
            format!(
                "start it with the same state, before the nodes delete records; if it is no longer \
                 needed, run `chancery export {destination} --retire`"
            ),
        )
    } else if report.delay_ms > DELAYED_MS {
        (
            format!("is {} behind", duration(report.delay_ms / 1_000)),
            "read the exporter's log, which names any node or destination that fails".to_owned(),
        )
    } else {
        return None;
    };
    let what = format!("the exporter to {destination} {what}");
    let Some((seconds, node)) = shortest.filter(|(seconds, _)| {
        report.age_ms.saturating_add(report.delay_ms) / 1_000 >= seconds / 2
    }) else {
        return Some(Finding::warning(None, what, next));
    };
    let what = format!(
        "{what}, and {node} deletes calls after {}",
        duration(seconds)
    );
    // The exporter may lose calls to the retention limit. Report that as a fault only if the
    // exporter has stopped. A running exporter may be up to date with the call log, because its
    // reported delay is that of its slowest log, such as a stopped node's unreadable issuance log.
    Some(match report.age_ms > SILENT_MS {
        true => Finding::fault(None, what, next),
        false => Finding::warning(None, what, next),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_running_exporter_to_standard_output_does_not_hide_a_stopped_one() {
        let reports = [("/a", 900_000), ("/b", 0)].map(|(state, age_ms)| {
            let mut report = v1::ExporterStatus::default();
            (report.destination, report.state) = ("-".to_owned(), state.to_owned());
            report.age_ms = age_ms;
            report
        });
        let [found] = <[Finding; 1]>::try_from(findings(reports.into(), None)).unwrap();
        assert!(
            found.next.contains("export - --state /a --retire"),
            "{found:?}"
        );
    }

    #[test]
    fn a_warning_or_fault_is_reported_before_retention_deletes_unexported_calls() {
        use super::super::finding::Severity::{Fault, Warning};
        for (age_s, retention_s, expected) in [
            (None, 60, &[][..]),
            (Some(10), 7_200, &[]),
            (Some(10), 4_200, &[Warning]),
            (Some(3_599), 7_200, &[Warning]),
            (Some(3_600), 7_200, &[Fault]),
        ] {
            let reports = age_s.map(|age_s: u64| {
                let mut report = v1::ExporterStatus::default();
                (report.destination, report.age_ms) = ("/history".to_owned(), age_s * 1_000);
                report
            });
            let found = findings(Vec::from_iter(reports), Some((retention_s, "n1")));
            assert_eq!(Vec::from_iter(found.iter().map(|it| it.severity)), expected);
        }
    }

    #[test]
    fn an_exporter_is_stalled_only_if_its_newest_report_is_old() {
        let found = |ages: &[u64]| {
            let report = |age_ms: &u64| {
                let mut report = v1::ExporterStatus::default();
                (report.destination, report.age_ms) = ("/my history".to_owned(), *age_ms);
                report
            };
            findings(ages.iter().map(report).collect(), None)
        };
        assert_eq!(found(&[900_000, 10_000, 900_000]), []);
        let found = found(&[900_000, 120_000]);
        assert!(found[0].what.ends_with("for 2 minutes"), "{found:?}");
        assert!(
            found[0].next.contains("export '/my history' --retire"),
            "{found:?}"
        );
    }
}
