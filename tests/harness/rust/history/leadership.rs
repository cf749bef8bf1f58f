//! Checks that a node never returns to an earlier term or leader, and that nodes at the same
//! revision have the same state.

use std::collections::BTreeMap;

use super::{History, Moment, Report, Verdict, ViolationKind};

pub(super) fn validate(history: &History, verdict: &mut Verdict) {
    leaders_go_forward(history, verdict);
    terms_go_forward(history, verdict);
    equal_states(history, verdict);
}

/// A vote is for a term and a candidate, and the candidates of a term are ordered by number. A node
/// may follow another leader with a greater number in the same term, but never return to the
/// earlier one.
fn leaders_go_forward(history: &History, verdict: &mut Verdict) {
    let leads = |report: &Report| (report.leader != 0).then_some((report.term, report.leader));
    for (node, before, report) in later_than(history, leads) {
        let (term, leader) = (report.term, report.leader);
        if (term, leader) < before && term == before.0 {
            verdict.complain(
                ViolationKind::LeaderWentBack,
                format!(
                    "node {node} followed {} in term {term}, and then {leader}",
                    before.1
                ),
            );
        }
    }
}

fn terms_go_forward(history: &History, verdict: &mut Verdict) {
    for (node, before, report) in later_than(history, |report| Some(report.term)) {
        if report.term < before {
            verdict.complain(
                ViolationKind::TermWentBack,
                format!(
                    "node {node} was in term {before}, and then in {}",
                    report.term
                ),
            );
        }
    }
}

/// Each report of a node together with the greatest value that the node reported before. A report
/// is later than another when it was requested after the other was answered.
fn later_than<'h, T: Ord + Copy + 'h>(
    history: &'h History,
    value_of: impl Fn(&Report) -> Option<T>,
) -> Vec<(u64, T, &'h Report)> {
    let mut by_node: BTreeMap<u64, Vec<&Report>> = BTreeMap::new();
    for report in history
        .reports
        .iter()
        .filter(|report| value_of(report).is_some())
    {
        by_node.entry(report.node).or_default().push(report);
    }
    let mut later = Vec::new();
    for (node, mut reports) in by_node {
        let mut answered: Vec<(Moment, T)> = reports
            .iter()
            .filter_map(|report| Some((report.seen, value_of(report)?)))
            .collect();
        answered.sort_unstable();
        reports.sort_unstable_by_key(|report| report.asked);
        let (mut before, mut greatest) = (0, None);
        for report in reports {
            while let Some((_, said)) = answered
                .get(before)
                .filter(|earlier| earlier.0 < report.asked)
            {
                greatest = greatest.max(Some(*said));
                before += 1;
            }
            later.extend(greatest.map(|greatest| (node, greatest, report)));
        }
    }
    later
}

fn equal_states(history: &History, verdict: &mut Verdict) {
    let mut digests: BTreeMap<u64, &Report> = BTreeMap::new();
    for report in &history.reports {
        let first = digests.entry(report.revision).or_insert(report);
        if first.digest != report.digest {
            verdict.complain(
                ViolationKind::StatesDiffer,
                format!(
                    "revision {}: {} on node {}, {} on node {}",
                    report.revision, first.digest, first.node, report.digest, report.node
                ),
            );
        }
    }
}
