//! Finds exporters that have stopped or fallen behind.

use std::{collections::BTreeMap, path::Path};

use chancery_client::{Client, api};
use futures::future::join_all;

use super::{examination::duration, finding::Finding};
use crate::shell::shell_word;

/// An exporter reports every 15 s.
const SILENT_MS: u64 = 60_000;
const DELAYED_MS: u64 = 300_000;

pub(super) async fn check(clients: impl Iterator<Item = &Client>) -> Vec<Finding> {
    let request = api::ListExportersRequest::default;
    let lists = join_all(clients.map(|it| it.send(request()).into_future())).await;
    // A node of an older release does not have the method.
    findings(
        lists
            .into_iter()
            .flatten()
            .flat_map(|it| it.exporters)
            .collect(),
    )
}

/// Checks the newest report of each exporter, because it may not reach every node.
fn findings(mut reports: Vec<api::ExporterStatus>) -> Vec<Finding> {
    reports.sort_by_key(|it| std::cmp::Reverse(it.age_ms));
    let newest = BTreeMap::from_iter(reports.iter().map(|it| ((&it.destination, &it.state), it)));
    newest.into_values().filter_map(finding).collect()
}

fn finding(report: &api::ExporterStatus) -> Option<Finding> {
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
    Some(Finding::warning(
        None,
        format!("the exporter to {destination} {what}"),
        next,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_running_exporter_to_standard_output_does_not_hide_a_stopped_one() {
        let reports = [("/a", 900_000), ("/b", 0)].map(|(state, age_ms)| {
            let mut report = api::ExporterStatus::default();
            (report.destination, report.state) = ("-".to_owned(), state.to_owned());
            report.age_ms = age_ms;
            report
        });
        let [found] = <[Finding; 1]>::try_from(findings(reports.into())).unwrap();
        assert!(
            found.next.contains("export - --state /a --retire"),
            "{found:?}"
        );
    }

    #[test]
    fn an_exporter_is_stalled_only_if_its_newest_report_is_old() {
        let found = |ages: &[u64]| {
            let report = |age_ms: &u64| {
                let mut report = api::ExporterStatus::default();
                (report.destination, report.age_ms) = ("/my history".to_owned(), *age_ms);
                report
            };
            findings(ages.iter().map(report).collect())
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
